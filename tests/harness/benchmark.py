"""Shared parts of the scripts in `benches`."""

import argparse
import os
import re
import subprocess
import time


def parser(description):
    """Returns a parser with the options that most benchmarks have."""
    options = argparse.ArgumentParser(description=description, formatter_class=argparse.RawTextHelpFormatter)
    options.add_argument(
        '--quick', action='store_true', help='only check that it works; the figures mean nothing'
    )
    options.add_argument('directory', nargs='?', default='.', help='a directory on the disk to measure')
    return options


def bench(cluster, options, check=True):
    """Runs `synod bench` with these options on a cluster, and returns its output."""
    api = [] if cluster.API == 'etcd' else [f'--api={cluster.API}']
    command = ['synod', 'bench', *options.split(), *api]
    environment = os.environ | cluster.environment
    return subprocess.run(command, env=environment, stdout=subprocess.PIPE, text=True, check=check).stdout


def show(title, cluster, options):
    """Prints and returns the table of `synod bench`."""
    print(f'\n## {title}: synod bench {options}\n', flush=True)
    pids = ','.join(str(member.pid) for member in cluster)
    table = bench(cluster, f'{options} --server-pid={pids}')
    print(table, end='', flush=True)
    return table


def rate(table):
    """Returns the operations per second in the first row of a table."""
    return float(re.search(r'^\s*\d+\s+\d+\s+(\d+)', table, re.M)[1])


def settle(seconds):
    """Waits after a cluster's removal, because freeing its files can delay the syncs of the next one."""
    os.sync()
    time.sleep(seconds)
