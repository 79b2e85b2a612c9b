// Returns an election as an animated SVG image. `animation.rs` evaluates this file in the page.
(async () => {
  const FRAMES_PER_EVENT = 10;
  const FRAME_S = 0.08;
  /** Time to read a caption. */
  const EVENT_S = 1.2;
  const CAPTION_HEIGHT = 56;
  const STYLES = `fill stroke stroke-width stroke-dasharray stroke-linecap stroke-linejoin opacity paint-order
    font-size font-weight text-anchor dominant-baseline`.split(/\s+/);

  const { ELECTION } = await import(new URL('course/consensus.js', document.baseURI)),
    picture = ELECTION.scenes[0].picture(document.querySelector('#learn .figure'), {
      still: true,
      done() {},
    });
  await picture.open();
  picture.allow();
  await picture.show();
  await new Promise((drawn) => requestAnimationFrame(() => setTimeout(drawn)));
  const { player, cluster } = picture,
    { width, height } = cluster.box.getBoundingClientRect();
  // Each style and each shape is stored once.
  const styles = [],
    shapes = [];
  const number = (items, item) => (items.includes(item) ? items.indexOf(item) : items.push(item) - 1);

  function copy(el) {
    const computed = getComputedStyle(el),
      style = STYLES.map((name) => `${name}:${computed.getPropertyValue(name)}`).join(';'),
      { a, d, e, f } = el.getCTM(),
      shape = el.cloneNode(true);
    shape.setAttribute('class', `c${number(styles, style)}`);
    shape.setAttribute('transform', `matrix(${a} 0 0 ${d} ${e} ${f + CAPTION_HEIGHT})`);
    return shape.outerHTML.replace(/(\.\d\d)\d+/g, '$1');
  }

  function frame(t, seconds) {
    player.seek(t);
    for (const transition of document.getAnimations()) transition.finish();
    const drawn = [
      ...cluster.box.querySelectorAll('g :is(circle, line, path, rect, text):not(.hit, .halo, .hatch)'),
    ].filter((el) => !el.closest('.disk, .none') && el.checkVisibility());
    const caption = `<text class="caption" x="50%" y="40">${player.caption.textContent}</text>`;
    return {
      seconds,
      uses: [caption, ...drawn.map(copy)].map((shape) => `<use href="#s${number(shapes, shape)}"/>`),
    };
  }

  const frames = player.events.flatMap(({ t }, i) => {
    const next = player.events[i + 1];
    if (!next) return [frame(t, 3 * EVENT_S)];
    return Array.from({ length: FRAMES_PER_EVENT }, (_, k) =>
      frame(t + ((next.t - t) * k) / FRAMES_PER_EVENT, k ? FRAME_S : EVENT_S),
    );
  });
  // The frames lie below each other, and the animation jumps from one to the next.
  const step = Math.ceil(height) + CAPTION_HEIGHT + 12,
    start = (i) => frames.slice(0, i).reduce((sum, one) => sum + one.seconds, 0),
    total = start(frames.length),
    keys = frames.map((_, i) => `${((100 * start(i)) / total).toFixed(2)}%{translate:0 ${-i * step}px}`);
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${width} ${step}" width="${width}">`,
    '<style>text{font-family:system-ui,sans-serif}',
    '.caption{font:20px Georgia,serif;text-anchor:middle;fill:#1b1f27}',
    ...styles.map((style, i) => `.c${i}{${style}}`),
    `@keyframes play{${keys.join('')}}`,
    '@media(prefers-reduced-motion:no-preference){',
    `#all{animation:play ${total.toFixed(1)}s step-end infinite}}`,
    '</style><defs>',
    ...shapes.map((shape, i) => shape.replace(' ', ` id="s${i}" `)),
    '</defs><rect width="100%" height="100%" rx="12" fill="#fbfaf7"/><svg><g id="all">',
    ...frames.map(({ uses }, i) => `<g transform="translate(0 ${i * step})">${uses.join('')}</g>`),
    '</g></svg></svg>',
  ].join('\n');
})();
