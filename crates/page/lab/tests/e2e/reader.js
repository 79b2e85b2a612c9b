// A reader who does not follow the instructions. `reading.rs` evaluates this file in the page.
{
  const all = (selector) => [...document.querySelectorAll(`#learn :is(${selector})`)];
  const task = () => new Promise((done) => setTimeout(done));

  /** Requests whose answers the page has not read yet. */
  const pending = new Set();
  for (const [owner, name] of [
    [window, 'fetch'],
    [Response.prototype, 'text'],
  ]) {
    const plain = owner[name];
    owner[name] = function (...values) {
      const promise = plain.apply(this, values).finally(() => pending.delete(promise));
      pending.add(promise);
      return promise;
    };
  }

  /** Waits until the page has received and drawn all answers. */
  const settle = async () => {
    do await Promise.allSettled(pending).then(task);
    while (pending.size);
  };

  const click = (el) => {
    el.focus({ preventScroll: true });
    el.dispatchEvent(new MouseEvent('click', { bubbles: true }));
  };

  /** Pauses at once, so that the next move does not depend on the speed of the machine. */
  const pause = () =>
    all('.run-play')
      .find((el) => el.textContent === 'Pause')
      ?.click();

  /** Returns what is wrong with the page after a move. */
  const flaw = () =>
    document.querySelector('#toast:not([hidden])')?.textContent ??
    /.*\b(undefined|NaN|null|Infinity)\b.*|\[object/.exec(document.getElementById('learn').innerText)?.[0] ??
    (document.activeElement.matches('body, :disabled') || !document.activeElement.checkVisibility()
      ? 'the focus is lost'
      : '');

  window.reader = {
    async answerWrongly() {
      const { PARTS } = await import(new URL('course/places.js', document.baseURI)),
        { right } = PARTS.find((part) => part.address === location.hash).scene;
      click(all('.answer').findLast((_, i) => i !== right));
      await settle();
    },

    /** Pauses and resumes the picture, and steps through its remaining events. */
    async interrupt() {
      await settle();
      const [play] = all('.run-play'),
        [on] = all('.playback-on');
      if (play?.textContent !== 'Pause') return;
      for (let i = 0; i < 3; i++) play.click();
      while (on.ariaDisabled !== 'true') on.click();
      await settle();
    },

    /** Clicks random controls. Returns the first flaw with the moves that led to it, or an empty text. */
    async wander(seed, count) {
      const moves = [];
      const pick = (items) => {
        seed = (Math.imul(seed, 1664525) + 1013904223) >>> 0;
        return items[Math.floor((seed / 2 ** 32) * items.length)];
      };
      await settle();
      for (let i = 0; i < count; i++) {
        const controls = all('.figure :is(button:enabled, [role=button][tabindex])'),
          visible = controls.filter((el) => el.checkVisibility({ visibilityProperty: true }));
        // The first move comes before the prediction.
        const el = (i === 1 && pick(all('.answer'))) || pick(visible);
        if (!el) continue;
        moves.push(el.ariaLabel ?? el.textContent);
        click(el);
        pause();
        await settle();
        if (flaw()) return `${flaw()}, after: ${moves.join(' | ')}`;
      }
      return '';
    },
  };
}
