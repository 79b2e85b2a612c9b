/** The dialog before every change: its consequence, its fields, and the equivalent command. */

import { shellWord, utf8 } from './bytes.js';
import { h, update } from './dom.js';
import { host } from './host.js';
import { state } from './state.js';
import { button, commandBox, field, form, muted, notice, prose, row, toast, valuesOf } from './widgets.js';

/** @typedef {Record<string, string>} Values */
/**
 * @typedef {object} Action
 * @property {string} title
 * @property {string} consequence
 * @property {string} verb text of the button
 * @property {boolean} [isDestructive]
 * @property {string} [confirmation] text that the user must type. It makes the action destructive
 * @property {import('./widgets.js').Field[]} [fields]
 * @property {(values:Values) => string} [command]
 * @property {(values:Values) => Promise<unknown>} run an element that it returns stays in the dialog
 * @property {string} [done] message after a success
 */

/** Ends when the user's login does. */
let login = new AbortController();

/** Removes all dialogs for good, because they show what only that login may see. */
export function discardDialogs() {
  login.abort();
  login = new AbortController();
  for (const dialog of document.querySelectorAll('dialog')) dialog.remove();
}

/** A button that opens the dialog. @param {string} text @param {() => Action} action */
export const actionButton = (text, action, attributes = {}) => button(text, () => ask(action()), attributes);

/** @param {Action} action */
export function ask({
  title,
  consequence,
  verb,
  confirmation,
  isDestructive = !!confirmation,
  fields = [],
  command,
  run,
  done = 'Done.',
}) {
  const { signal } = login;
  const [equivalent, failure] = [h('div'), h('div', { role: 'alert' })];
  const head = h('h2', { id: 'dialog-title' }, title);
  const submit = h('button', { class: isDestructive ? 'danger' : 'primary', type: 'submit' }, verb);
  const inputs = fields.concat(
    confirmation ? { name: 'confirmation', label: `Type ${confirmation} to confirm` } : [],
  );
  const cancel = button('Cancel', () => dialog.close(), { autofocus: !inputs.length });
  const content = form(
    'stack',
    execute,
    head,
    h('p', {}, ...prose(consequence)),
    ...inputs.map(field),
    equivalent,
    failure,
    row(cancel, submit),
  );
  const dialog = h(
    'dialog',
    { 'aria-labelledby': head.id, oninput: draw, onclose: () => dialog.remove() },
    content,
  );

  function draw() {
    const values = valuesOf(content);
    submit.disabled = cancel.disabled || values.confirmation !== confirmation;
    if (command)
      update(
        equivalent,
        muted(`The same on the command line${state.cluster.login.required ? ', with SYNOD_USER set' : ''}`),
        commandBox(command(values)),
      );
  }

  function show() {
    if (dialog.open || signal.aborted) return;
    document.body.append(dialog);
    dialog.showModal();
  }

  /** @param {Values} values */
  async function execute(values) {
    submit.disabled = cancel.disabled = true;
    update(failure, muted('Waiting for the cluster…'));
    const result = await (async () => run(values))().catch((error) => error);
    cancel.disabled = false;
    draw();
    state.refresh();
    if (result instanceof Error) update(failure, notice('bad', result.message));
    else if (result instanceof Node)
      update(content, head, result, row(button('Close', () => dialog.close())));
    else {
      dialog.close();
      return toast(done);
    }
    // The user may have pressed Escape meanwhile.
    show();
  }

  draw();
  show();
}

/** @typedef {string|{bytes:string}} Word */

/** @param {Word} word */
const quoted = (word) => shellWord(typeof word === 'string' ? utf8(word) : word.bytes);

/** Formats an option. @param {string} name @param {Word|boolean|undefined} value */
export function option(name, value) {
  if (value === true) return [`--${name}`];
  return value ? [`--${name}${/^\$?'?-/.test(quoted(value)) ? '=' : ' '}${quoted(value)}`] : [];
}

/**
 * Returns a command for this cluster. Options without a value are omitted.
 * @param {string} name @param {Word[]} [operands] @param {Record<string, Word|boolean|undefined>} [options]
 */
export function cli(name, operands = [], options = {}) {
  const flags = Object.entries({ ...options, endpoints: host.endpoint() }).flatMap(([flag, value]) =>
    option(flag, value),
  );
  const words = operands.map(quoted);
  // A shell would cut the word there, and the command would name another key.
  if ([...words, ...flags].some((word) => /(^|[ =])\$'.*\\x00/.test(word)))
    return '# No command: an argument cannot contain a zero byte.';
  // A hostile key must not become an option.
  return [
    'synod',
    name,
    ...(words.some((word) => /^\$?'?-/.test(word)) ? [...flags, '--', ...words] : [...words, ...flags]),
  ].join(' ');
}
