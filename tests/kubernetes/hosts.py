"""Nodes and pods without containers: each has a network namespace and a root directory of its own.

Importing this module runs the script again in new namespaces, so all processes, links and mounts end with it.
"""

import functools
import itertools
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile

sys.path.append(f'{sys.path[0]}/..')
import harness

REPOSITORY = pathlib.Path(__file__).resolve().parents[2]
NUMBERS = itertools.count(2)

run = functools.partial(harness.run, timeout=300)
# Each attempt starts several programs, so there are few of them.
until = functools.partial(harness.until, 'a step', pause=1)


def sh(script, **options):
    return run('bash', '-euc', script, **options)


def blocks(document):
    """Returns the scripts of a document under their first line, which is a comment."""
    return dict(re.findall(r'```sh\n# (.*?)\n(.*?)```', (REPOSITORY / document).read_text(), re.S))


class Host:
    """A network namespace and a root directory. All hosts share /shared, and the programs of this machine.

    `volumes` has further directories, by their place in the host."""

    def __init__(self, name, volumes=(), address=None):
        number = next(NUMBERS)
        self.name, self.address = name, address or f'10.0.0.{number}'
        self.root, self.running = WORK / f'{name}-{number}', {}
        mounts = {f'/{folder}': f'/{folder}' for folder in ('usr', 'bin', 'lib', 'lib64', 'dev', 'proc')}
        mounts |= {'/shared': WORK / 'shared'} | {folder: folder for folder in TOOLS} | dict(volumes)
        for target, source in mounts.items():
            if os.path.exists(source):
                self.path(target).mkdir(parents=True, exist_ok=True)
        sh('mkdir -p etc tmp var/lib; ln -s shared/bin/synod synod; ln -s /shared/hosts etc/hosts;'
           'echo multi on >etc/host.conf', cwd=self.root)
        # The mounts exist only in this process, so removing the root directory cannot reach their contents.
        script = [f'mount --rbind {source} {self.path(target)}' for target, source in mounts.items()
                  if os.path.exists(source)] + [f'hostname {name}', 'echo ready', 'exec sleep infinity']
        holder = subprocess.Popen(['unshare', '-mnu', 'sh', '-ec', ';'.join(script)], stdout=subprocess.PIPE)
        assert holder.stdout.readline()
        self.holder = holder
        self.enter, self.user = [shutil.which('nsenter'), f'-t{holder.pid}', '-m', '-n', '-u'], '0:0'
        sh(f'ip link add name v{number} type veth peer name eth0 netns {holder.pid}\n'
           f'ip link set dev v{number} master switch up')
        run(*self.enter, 'sh', '-ec', f'ip link set lo up; ip address add {self.address}/24 dev eth0;'
            'ip link set eth0 up; ip route add default via 10.0.0.1')
        self.variables = {'PATH': ':'.join(['/shared/bin', *TOOLS, '/usr/bin', '/bin'])}

    def path(self, inside):
        return self.root / inside.lstrip('/')

    def command(self, *words):
        variables = [f'{name}={value}' for name, value in self.variables.items()]
        return [*self.enter, 'chroot', f'--userspec={self.user}', str(self.root),
                'env', '-iC/shared', *variables, *words]

    def sh(self, script, **options):
        return run(*self.command('bash', '-euc', script), **options)

    def start(self, name, words):
        self.running[name] = harness.Process(self.command(*words), WORK / f'{self.name}-{name}.log').start()

    def stop(self, name):
        if process := self.running.pop(name, None):
            process.stop()


if len(sys.argv) == 1:
    with tempfile.TemporaryDirectory() as work:
        code = subprocess.run(['unshare', '--net', '--pid', '--kill-child', '--mount-proc', sys.executable,
                               *sys.argv, work],
                              env={'PATH': os.environ['PATH'], 'HOME': work}).returncode
        if code:
            subprocess.run('tail -n 8 *.log | cut -c -300', shell=True, cwd=work)
    sys.exit(code)
if len(sys.argv) != 2 or os.getpid() != 1:
    sys.exit(sys.modules['__main__'].__doc__)
WORK = pathlib.Path(sys.argv[1])
TOOLS = list(dict.fromkeys(os.path.dirname(path) for tool in ('etcd', 'etcdctl', 'kubeadm', 'kube-apiserver')
                           if (path := shutil.which(tool))))
os.umask(0o022)
run('install', '-D', shutil.which('synod'), WORK / 'shared/bin/synod')
sh('mkdir image; ln -s ../bin/synod image/etcd; echo 127.0.0.1 localhost >hosts', cwd=WORK / 'shared')
sh('ip link set lo up; ip link add name switch type bridge; ip address add 10.0.0.1/24 dev switch;'
   'ip link set dev switch address 02:00:00:00:00:01 up')
os.chdir(REPOSITORY)
