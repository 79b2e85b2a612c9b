/** Example data for the demo, so that each view has something to show. */

import { change, get } from './api.js';
import { leaseName } from './format.js';
import { state } from './state.js';

/** Number of times, half a second apart, that a transfer looks for the second cluster. */
const LOOKS_MAX = 60;

/** @param {string} key @param {string} value @param {string} [lease] */
const put = (key, value, lease) => change('/v3/kv/put', { key: btoa(key), value: btoa(value), lease });
/** @param {string} name @param {string} model */
const keyspace = (name, model) => change(`/v1/keyspaces/${name}`, { model }, { method: 'PUT' });
/** @param {string} key @param {number} by */
const add = (key, by) => [{ add: { key, by, 'at-least': 0 } }];

/** Opens an account, unless it exists. @param {string} participant @param {string} key */
function account(participant, key) {
  const work = [{ expect: { key, value: null } }, { put: { key, value: '1000' } }];
  return change('/v1/transactions', { branches: [{ participant, work }] });
}

export async function addExamples() {
  await keyspace('feed', 'causal');
  for (const [replicas, image] of [
    [2, 'shop:1.4'],
    [3, 'shop:1.4'],
    [3, 'shop:1.5'],
  ])
    await put('example/config/shop', JSON.stringify({ image, replicas, regions: ['north', 'south'] }));
  await put('example/config/logo', '\x89PNG\r\n\x1a\n\0\0\0\rIHDR');
  for (const worker of [1, 2, 3]) {
    const { ID } = await change('/v3/lease/grant', { TTL: 300 * worker });
    await put(`example/workers/${worker}`, `10.0.0.${worker}:8080`, ID);
    await put(`example/locks/report/${leaseName(ID)}`, '', ID);
    const claim = { mode: worker < 3 ? 'shared' : 'exclusive', label: `worker ${worker}`, queue: true };
    await change('/v1/locks/example%2Fbackup/claims', { ...claim, 'ttl-ms': 300_000 * worker });
  }
  for (const [bank, owner] of [
    ['bank1', 'ann'],
    ['bank2', 'bob'],
  ]) {
    await keyspace(bank, 'linearizable');
    await account(bank, owner);
  }
  const take = {
    name: 'take',
    service: 'bank1',
    action: { ops: add('ann', -10) },
    compensation: { ops: add('ann', 10) },
  };
  const give = {
    name: 'give',
    service: 'bank2',
    after: ['take'],
    pivot: true,
    action: { ops: add('bob', 10) },
  };
  // This step is stuck until somebody creates the key `receipts`.
  const receipt = { name: 'receipt', service: 'bank2', after: ['give'], action: { ops: add('receipts', 1) } };
  await change('/v1/sagas', { name: 'transfer', steps: [take, give] });
  await change('/v1/sagas', {
    name: 'transfer-with-approval',
    steps: [take, { ...give, 'waits-for-person': true }],
  });
  await change('/v1/sagas', { name: 'transfer-with-receipt', steps: [take, give, receipt] });
  for (const value of ['Lunch at noon', 'Lunch at one'])
    await change('/v1/keyspaces/feed/batch', { writes: [{ key: 'plan', kind: 'siblings', value }] });
  state.refresh();
}

/** Runs a two-phase commit with the cluster that the demo is starting. Returns the outcome as a sentence. */
export async function transfer() {
  await keyspace('bank1', 'linearizable');
  const isRegistered = () => get('/v1/participants/bank3').catch(() => false);
  for (let i = 0; i < LOOKS_MAX && !(await isRegistered()); i++)
    await new Promise((resume) => setTimeout(resume, 500));
  await account('bank1', 'ann');
  await account('bank3', 'cy');
  const branches = [
    { participant: 'bank1', work: add('ann', -100) },
    { participant: 'bank3', work: add('cy', 100) },
  ];
  const { decision, why } = await change('/v1/transactions', { branches });
  return decision === 'commit'
    ? 'Committed in both clusters: $100 from ann at bank1 to cy at bank3.'
    : `Aborted: ${why}`;
}
