// @ts-check
/** Lessons: runs of a protocol without one of its rules, with the moments that matter. */

import { threeNodes } from './script.js';

/**
 * Figure 3.7 of Ongaro's dissertation (figure 8 of the Raft paper). The simulator found this run and reduced
 * it.
 */
const FIGURE_8 = `synod-script 1
protocol raft/old_term_counted
nodes 5
seed 274
for 225.038824ms
transport datagrams
latency 745.767us
detect 52.5ms
election 50ms
heartbeat 10ms
disk 1.25ms
message-bytes 1
window 4
at 50ms timeout n4
at 65ms put x 5 on n2
at 66ms put x 4 on n2
at 68ms partition n4 n5 | n1 n2 n3
at 80ms clock n2 jump 50ms
at 80ms clock n1 jump 50ms
at 80ms timeout n3
at 80ms disk n2 stall 15.985848ms
at 96ms cut n3 -> n2
at 96ms cut n3 -> n1
at 100ms put x 6 on n5
at 100ms crash n5
at 100ms crash n3
at 100ms heal
at 126ms timeout n4
at 136ms crash n4
at 140ms restart n3
`;

const NOT_SYNCED = `${threeNodes('raft/acknowledged_before_sync')}at 1s disk n2 stall 1s
at 1s disk n3 stall 1s
at 1.05s put x 5 on n1
at 1.4s crash all
at 1.5s restart n2
at 1.5s restart n3
`;

const VOTED_TWICE = `${threeNodes('raft/vote_forgotten')}at 300ms cut n1 n3
at 640ms isolate n1
at 640ms clock n1 rate 0.5
at 650ms crash n2
at 690ms restart n2
at 700ms clock n2 jump 250ms
at 820ms timeout n3
`;

const READ_UNCONFIRMED = `${threeNodes('raft/read_unconfirmed')}at 700ms put x 1 on n1
at 1.2s isolate n1
at 1.2s clock n1 rate 0.1
at 2.4s put x 2 on n2
at 2.8s get x on n1
`;

/**
 * @typedef {{protocol:string, base:string, title:string, rule:string, text:string[], steps:{t:number,
 * label:string}[], script:string}} Lesson
 */

/** @type {Lesson[]} */
export const LESSONS = [
  {
    protocol: 'raft/acknowledged_before_sync',
    base: 'raft',
    script: NOT_SYNCED,
    title: 'Why followers sync before they acknowledge',
    rule: 'A follower writes an entry to its disk before it acknowledges it (Ongaro, section 3.8).',
    text: [
      'This run uses Raft without that rule: a follower acknowledges an entry that is only in its memory.',
      'The leader counts the acknowledgement, commits the entry and answers the client. After a crash, the ' +
        'entry is lost.',
    ],
    steps: [
      { t: 1e9, label: 'n1 is the leader. The disks of n2 and n3 are slow.' },
      {
        t: 1.15e9,
        label: 'n2 and n3 have acknowledged x = 5 from memory. The client’s write has succeeded.',
      },
      { t: 1.4e9, label: 'The power fails. x = 5 was only on the disk of n1.' },
      { t: 3e9, label: 'n2 and n3 have restarted and elected a leader, without x = 5.' },
    ],
  },
  {
    protocol: 'raft/vote_forgotten',
    base: 'raft',
    script: VOTED_TWICE,
    title: 'Why a vote is written to disk',
    rule:
      'A node writes its vote to disk before it sends it, and votes once in each term (Ongaro, section ' +
      '3.8).',
    text: [
      'This run uses Raft without that rule: a node forgets its vote when it restarts.',
      'It votes again in the same term, and two candidates get a majority.',
    ],
    steps: [
      { t: 0.5e9, label: 'n1 asks for votes. It cannot reach n3.' },
      { t: 0.622e9, label: 'n2 has voted for n1, the leader of term 1. Then n1 is isolated.' },
      { t: 0.65e9, label: 'n2 crashes and restarts. It has forgotten its vote.' },
      { t: 1.1e9, label: 'n2 has also voted for n3, in the same term. Term 1 has two leaders.' },
    ],
  },
  {
    protocol: 'raft/read_unconfirmed',
    base: 'raft',
    script: READ_UNCONFIRMED,
    title: 'Why a leader confirms reads',
    rule:
      'Before a leader answers a read, a majority confirms that it is still the leader (Ongaro, section ' +
      '6.4).',
    text: [
      'This run uses Raft without that rule: a leader answers reads from its own state.',
      'An isolated leader does not know that there is a newer one, and returns old data.',
    ],
    steps: [
      {
        t: 1.3e9,
        label: 'n1 is isolated. Its clock is slow, so it still considers itself the leader for a while.',
      },
      { t: 2e9, label: 'The others have elected n2.' },
      { t: 2.55e9, label: 'x = 2 is written at n2, and the write has succeeded.' },
      { t: 2.85e9, label: 'Another client reads x at n1, and gets 1.' },
    ],
  },
  {
    protocol: 'raft/old_term_counted',
    base: 'raft',
    script: FIGURE_8,
    title: 'Why a leader does not count copies of old entries',
    rule:
      'A leader commits an entry of its own term when a majority has it. Older entries commit together ' +
      'with that entry (Ongaro, section 3.6.2).',
    text: [
      'This run uses Raft without that rule: the leader commits every entry that a majority has, ' +
        'whatever its term.',
      'Such an entry can still be overwritten. A node whose last entry has a later term counts as more ' +
        'up to date, so it can win the next election.',
    ],
    steps: [
      {
        t: 68e6,
        label: 'n4 is the leader of term 1. The network splits: its entries 3 and 4 reach only n5.',
      },
      {
        t: 99e6,
        label:
          'n3 has won the election on the other side. Its own entry 3, of term 2, is on no other disk. ' +
          'Then n3 and n5 crash.',
      },
      {
        t: 135.8e6,
        label:
          'n4 is the leader again, in term 3. It has copied its old entry 3 to n1 and n2, a majority. ' +
          'Without the rule this counts as committed, and n2 applies the entry.',
      },
      {
        t: 150e6,
        label:
          'n4 is down, and n3 is back. Its last entry is of term 2, so its log counts as more up to date ' +
          'than the others’.',
      },
      {
        t: 219.6e6,
        label: 'n1 has copied the log of n3. Entry 3 of n3 replaces the committed one.',
      },
    ],
  },
];

/** @param {string} protocol */
export function lessonOf(protocol) {
  return LESSONS.find((lesson) => lesson.protocol === protocol);
}
