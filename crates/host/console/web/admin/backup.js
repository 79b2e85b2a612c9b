/** The download of a backup. It continues while the user opens other views. */

import { stream } from '../api.js';
import { toArray } from '../bytes.js';
import { cli } from '../dialog.js';
import { size } from '../format.js';
import { state } from '../state.js';
import { bar, button, card, commandBox, download, note, notice, prose, row } from '../widgets.js';

/** Maximum size of a backup, because the browser holds all of it. */
const BACKUP_BYTES_MAX = 2 ** 30;

/** @type {{stop:AbortController, received:number, left:number}|null} */
let running = null;
/** @type {[import('../widgets.js').Tone, string]|null} */
let outcome = null;

export function backupCard() {
  return card(
    'Backup',
    [
      running
        ? button('Cancel the download', () => running?.stop.abort())
        : button('Download a backup', save),
    ],
    note(
      ...prose(
        'One file with all keys, keyspaces and users. Writes continue meanwhile. ' +
          'Keep it secret. The command also checks the file:',
      ),
    ),
    commandBox(cli('snapshot save', ['backup.snapshot'])),
    running &&
      row(bar(running.received / (running.received + running.left)), `${size(running.received)} received`),
    outcome && notice(...outcome),
  );
}

async function save() {
  const progress = (running = { stop: new AbortController(), received: 0, left: 1 });
  const parts = [];
  outcome = null;
  state.draw();
  try {
    for await (const { blob = '', remaining_bytes = 0 } of stream(
      'maintenance/snapshot',
      {},
      progress.stop.signal,
    )) {
      const part = new Blob([toArray(atob(blob))]);
      parts.push(part);
      progress.received += part.size;
      progress.left = Number(remaining_bytes);
      if (progress.received + progress.left > BACKUP_BYTES_MAX)
        throw new Error(`It has more than ${size(BACKUP_BYTES_MAX)}: use the command.`);
    }
    if (progress.left) throw new Error('The connection was closed before its end. Try again.');
    const name = `synod-${new Date().toISOString().replace(/[-:]|\.\d+/g, '')}.snapshot`;
    download(name, parts);
    outcome = [
      'good',
      `Received ${size(progress.received)}. Check the file with \`synod snapshot status ${name}\`.`,
    ];
  } catch (/** @type {any} */ error) {
    if (!progress.stop.signal.aborted) outcome = ['bad', `No backup was saved. ${error.message}`];
  }
  progress.stop.abort();
  running = null;
  state.refresh();
}
