// A reader who tries everything. The tests evaluate this file in the page.
{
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

  /** Returns what is wrong with a part of the page; empty if nothing is. */
  const flaw = (part) => {
    const texts = [...part.querySelectorAll('*')].filter(
      (el) => [...el.childNodes].some((child) => child.data?.trim()) && el.checkVisibility(),
    );
    const tiny = texts.find((el) => {
      const { a, b } = el.getScreenCTM?.() ?? { a: 1, b: 0 };
      return parseFloat(getComputedStyle(el).fontSize) * Math.hypot(a, b) < 10;
    });
    const outside = texts.find((el) => {
      const { left, right } = el.getBoundingClientRect();
      return !el.closest('nav') && (left < 0 || right > innerWidth);
    });
    return (
      document.querySelector('#toast:not([hidden])')?.textContent ??
      /.{0,60}\b(undefined|NaN|null|Infinity)\b|\[object/.exec(
        part.innerHTML.replace(/href="[^"]*"/g, ''),
      )?.[0] ??
      (tiny && `“${tiny.textContent}” is too small`) ??
      (outside && `“${outside.textContent}” is outside the window`) ??
      ''
    );
  };

  /** Returns a function that picks items at random. */
  const picker = (seed) => (items) => {
    seed = (Math.imul(seed, 1664525) + 1013904223) >>> 0;
    return items[Math.floor((seed / 2 ** 32) * items.length)];
  };

  window.reader = {
    flaw,
    settle,

    /** Presses a button of a figure, and waits for its run. */
    async choose(figure, label) {
      click([...figure.querySelectorAll('button')].find((button) => button.textContent === label));
      await settle();
    },

    /** Moves the slider of a figure to a caption, or between two. */
    seek(figure, position) {
      const slider = figure.querySelector('.playback input');
      slider.value = position;
      slider.dispatchEvent(new Event('input'));
    },

    /** Chooses the first entry with this beginning in a figure's menu of faults, and waits for its run. */
    async interrupt(figure, label) {
      click(figure.querySelector('.figure-interrupt'));
      click([...document.querySelectorAll('.menu button')].find((one) => one.textContent.startsWith(label)));
      await settle();
    },

    /** Tries every moment of a figure's fault. Returns the outcomes in order, without repetitions. */
    async sweep(figure) {
      const slider = figure.querySelector('.moment input');
      const outcomes = [];
      for (let moment = Number(slider.min); moment <= slider.max; moment += Number(slider.step)) {
        slider.value = moment;
        slider.dispatchEvent(new Event('input'));
        await settle();
        outcomes.push(flaw(figure) || figure.querySelector('.figure-says').textContent);
      }
      return outcomes.filter((one, i) => one !== outcomes[i - 1]);
    },

    /** Injects random faults into a figure. Returns the first flaw with its faults, or an empty text. */
    async disturb(figure, seed, count) {
      const pick = picker(seed);
      const slider = figure.querySelector('.playback input');
      const moves = [];
      await reader.choose(figure, pick([...figure.querySelectorAll('.action')]).textContent);
      for (let i = 0; i < count; i++) {
        reader.seek(figure, pick([0, 0.2, 0.4, 0.6, 0.8, 1]) * slider.max);
        click(figure.querySelector('.figure-interrupt'));
        const entries = [...document.querySelectorAll('.menu button')];
        // The last entry resets the figure.
        const entry = pick(entries.slice(0, -1)) ?? entries[0];
        moves.push(entry.textContent);
        click(entry);
        await settle();
        for (let position = 0; position <= slider.max; position += 0.25) {
          reader.seek(figure, position);
          if (flaw(figure)) return `${flaw(figure)}, at ${position} after: ${moves.join(' | ')}`;
        }
      }
      return '';
    },

    /** Presses a button of a challenge, or a node for `crash n1` and `restart n1`. */
    async move(part, label) {
      const [, id] = /^(?:crash|restart) (n\d)$/.exec(label) ?? [];
      if (!id) return reader.choose(part, label);
      click(part.querySelector(`[data-node=${id}]`));
      await settle();
    },

    /** Makes each choice of a figure, and looks at its frames. Returns the first flaw, or an empty text. */
    async explore(figure) {
      const says = () => figure.querySelector('.figure-says').textContent;
      const slider = figure.querySelector('.playback input');
      const opening = slider && says();
      for (const { textContent: label } of figure.querySelectorAll('.action')) {
        await reader.choose(figure, label);
        if (slider && says() === opening) return `${label}: the figure opened with this result`;
        for (let position = 0; position <= Number(slider?.max ?? 0); position += 0.25) {
          if (slider) reader.seek(figure, position);
          if (flaw(figure)) return `${label}, at ${position}: ${flaw(figure)}`;
        }
      }
      return flaw(figure);
    },

    /** Clicks random controls. Returns the first flaw with the moves that led to it, or an empty text. */
    async wander(part, seed, count) {
      const moves = [];
      const pick = picker(seed);
      await settle();
      for (let i = 0; i < count; i++) {
        const controls = [...part.querySelectorAll('button, [role=button][tabindex]')];
        const el = pick(controls.filter((one) => one.checkVisibility({ visibilityProperty: true })));
        if (!el) continue;
        moves.push(el.ariaLabel ?? el.textContent);
        click(el);
        // The next move must not depend on the speed of the machine.
        part.querySelector('[aria-label=Pause]')?.click();
        await settle();
        const isFocusLost =
          document.activeElement === document.body || !document.activeElement.checkVisibility();
        const found = isFocusLost ? 'the focus is lost' : flaw(part);
        if (found) return `${found}, after: ${moves.join(' | ')}`;
      }
      // The button that plays may have rewound the run.
      const slider = part.querySelector('.playback input');
      if (slider) reader.seek(part, slider.max);
      await settle();
      return '';
    },
  };
}
