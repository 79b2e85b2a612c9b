"""Clients that transfer money from an external participant to a keyspace, each with an order of its own."""

import concurrent.futures
import itertools
import json
import random
import threading

from harness import exchange, until

CLIENTS = 8
ACCOUNTS = 16
BALANCE = 1_000_000


def credit(number, amount):
    """Returns the keyspace's half of a transfer."""
    return [
        {'add': {'key': f'wallet/{number % ACCOUNTS}', 'by': amount}},
        {'put': {'key': f'receipt/{number}', 'value': str(amount)}},
    ]


class Load:
    """Calls `transfer(load, number, amount)` from several threads. It returns True if the money has moved."""

    def __init__(self, cluster, transfer):
        self.cluster = cluster
        # The amounts of the transfers that have succeeded, by number.
        self.succeeded = {}
        self.numbers = itertools.count()
        self.stopping = threading.Event()

        cluster.leader().request('PUT', '/v1/keyspaces/bank', {'model': 'linearizable'})
        wallets = [{'put': {'key': f'wallet/{number}', 'value': '0'}} for number in range(ACCOUNTS)]
        assert self.transact('wallets', bank=wallets)
        pool = concurrent.futures.ThreadPoolExecutor(CLIENTS)
        self.clients = [pool.submit(self.run, transfer) for _ in range(CLIENTS)]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stopping.set()
        for client in self.clients:
            client.result()

    def run(self, transfer):
        while not self.stopping.is_set():
            number = next(self.numbers)
            # Some transfers overdraw their account.
            amount = random.randint(1, 100) if number % 10 else 2 * BALANCE
            if transfer(self, number, amount):
                self.succeeded[number] = amount

    def await_progress(self):
        count = len(self.succeeded)
        until('more transfers', lambda: len(self.succeeded) > count + 2 * CLIENTS)

    def send(self, method, path, body, is_final):
        """Repeats a request at random members, until `is_final` accepts the response's JSON."""

        def attempt():
            response = exchange(method, random.choice(self.cluster.members).url() + path, body)
            return json.loads(response.body)

        return until(f'{method} {path} {body}', attempt, is_final)

    def transact(self, order, **work):
        """Returns True if the order has committed, and False if a participant has declined it."""
        branches = [{'participant': name, 'work': steps} for name, steps in work.items()]
        ended = self.send(
            'POST',
            '/v1/transactions',
            {'order': {'id': str(order)}, 'branches': branches},
            lambda it: it.get('decision') == 'commit' or it.get('code') == 'declined',
        )
        return ended['decision'] == 'commit'

    def read(self, prefix):
        """Returns the keyspace's numbers by the rest of their keys."""
        found = {}
        after = ''
        while True:
            path = f'/v1/keyspaces/bank/keys?prefix={prefix}&start-after={after}&limit=1000'
            page = self.send('GET', path, None, lambda it: 'keys' in it)
            found |= {int(it['key'].removeprefix(prefix)): int(it['value']) for it in page['keys']}
            if not page.get('more'):
                return found
            after = page['keys'][-1]['key']

    def audit(self, debits, balance):
        """Compares all sides. `debits` has the participant's sums by transfer, and `balance` is its total."""
        debits = {number: amount for number, amount in debits if amount}
        credits = self.read('receipt/')
        total = balance + sum(self.read('wallet/').values())
        print(f'{len(self.succeeded)} of {next(self.numbers)} transfers have succeeded')

        def difference(one, other):
            return sorted(one.items() ^ other.items()) or None

        return {
            'each transfer has both halves or none': difference(debits, credits),
            'the clients know which transfers took place': difference(self.succeeded, credits),
            'the money is exact': total - ACCOUNTS * BALANCE or None,
        }
