// @ts-check
/** Small shapes on a canvas. */

export const FONT = 'system-ui, "Segoe UI", Roboto, "Helvetica Neue", "Liberation Sans", Arial, sans-serif';

/**
 * Draws a cross in the current colour.
 * @param {any} g @param {number} x @param {number} y @param {number} size
 */
export function cross(g, x, y, size) {
  g.beginPath();
  g.moveTo(x - size, y - size);
  g.lineTo(x + size, y + size);
  g.moveTo(x + size, y - size);
  g.lineTo(x - size, y + size);
  g.stroke();
}

/**
 * Draws the head of an arrow.
 * @param {any} g @param {number} x1 @param {number} y1 @param {number} x2 @param {number} y2
 * @param {number} size @param {any} colour
 */
export function head(g, x1, y1, x2, y2, size, colour) {
  const angle = Math.atan2(y2 - y1, x2 - x1),
    x = x2 - Math.cos(angle) * 3,
    y = y2 - Math.sin(angle) * 3;
  g.fillStyle = colour;
  g.beginPath();
  g.moveTo(x, y);
  g.lineTo(x - size * Math.cos(angle - 0.4), y - size * Math.sin(angle - 0.4));
  g.lineTo(x - size * Math.cos(angle + 0.4), y - size * Math.sin(angle + 0.4));
  g.closePath();
  g.fill();
}

/**
 * Draws a label in a rounded frame.
 * @param {any} g @param {number} x @param {number} y @param {string} text @param {string} colour
 * @param {string} bg
 */
export function pill(g, x, y, text, colour, bg) {
  g.font = `600 11px ${FONT}`;
  const half = Math.max(8, g.measureText(text).width / 2 + 5);
  g.fillStyle = bg;
  g.strokeStyle = colour;
  g.lineWidth = 1.2;
  g.beginPath();
  g.roundRect(x - half, y - 7, half * 2, 14, 7);
  g.fill();
  g.stroke();
  g.fillStyle = colour;
  g.textAlign = 'center';
  g.fillText(text, x, y + 0.5);
}
