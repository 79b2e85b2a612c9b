// Returns an election as an animated SVG image. `animation.rs` evaluates this file in the page.
(async () => {
  const FRAMES_PER_CAPTION = 24;
  const FRAME_S = 0.07;
  /** Time to read a caption. */
  const CAPTION_S = 0.9;
  const CAPTION_HEIGHT = 56;
  const STYLES = `fill stroke stroke-width stroke-dasharray stroke-linecap stroke-linejoin opacity paint-order
    font-size font-weight text-anchor dominant-baseline`.split(/\s+/);

  const figure = document.querySelector('.figure');
  const slider = figure.querySelector('.playback input');
  figure.querySelector('.action').click();
  while (figure.ariaBusy) await new Promise((later) => setTimeout(later, 10));
  const { width, height } = figure.querySelector('.canvas').getBoundingClientRect();
  // Each style and each shape is stored once.
  const styles = [],
    shapes = [];
  const number = (items, item) => (items.includes(item) ? items.indexOf(item) : items.push(item) - 1);

  function copy(el) {
    const computed = getComputedStyle(el),
      style = STYLES.map((name) => `${name}:${computed.getPropertyValue(name)}`).join(';'),
      { a, b, c, d, e, f } = el.getCTM(),
      shape = el.cloneNode(true);
    shape.setAttribute('class', `c${number(styles, style)}`);
    shape.setAttribute('transform', `matrix(${a} ${b} ${c} ${d} ${e} ${f + CAPTION_HEIGHT})`);
    return shape.outerHTML.replace(/-?[\d.]+e-\d+/g, '0').replace(/(\.\d\d)\d+/g, '$1');
  }

  function frame(position, seconds) {
    slider.value = position;
    slider.dispatchEvent(new Event('input'));
    const drawn = [...figure.querySelectorAll('.canvas :is(circle, path, rect, text)')];
    const { textContent } = figure.querySelector('.figure-says');
    const caption = `<text class="caption" x="50%" y="36">${textContent}</text>`;
    return {
      seconds,
      uses: [caption, ...drawn.map(copy)].map((shape) => `<use href="#s${number(shapes, shape)}"/>`),
    };
  }

  const last = Number(slider.max);
  const frames = Array.from({ length: last * FRAMES_PER_CAPTION }, (_, i) =>
    frame(i / FRAMES_PER_CAPTION, i % FRAMES_PER_CAPTION ? FRAME_S : CAPTION_S),
  );
  frames.push(frame(last, 4 * CAPTION_S));
  // The frames lie below each other, and the animation jumps from one to the next.
  const step = Math.ceil(height) + CAPTION_HEIGHT + 12,
    start = (i) => frames.slice(0, i).reduce((sum, one) => sum + one.seconds, 0),
    total = start(frames.length),
    keys = frames.map((_, i) => `${((100 * start(i)) / total).toFixed(2)}%{translate:0 ${-i * step}px}`);
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${width} ${step}" width="${width}">`,
    '<style>text{font-family:system-ui,sans-serif}',
    '.caption{font:16px Georgia,serif;text-anchor:middle;fill:#1b1f27}',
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
