"""A control plane with Kubernetes' own API server and controllers, and a stand-in for its kubelets.

The stand-in binds pods, runs their commands with their variables, volumes and probes, and reports their
status. It also provides their names and `kubectl exec`. Only the controllers create and replace pods.
"""

import base64
import contextlib
import json
import os
import re
import secrets
import shlex
import shutil
import subprocess
import threading
import time
import traceback

from hosts import WORK, Host, harness, run, sh, until

NAMESPACE = 'store'
API_HOST, API_PORT, PROXY = '10.0.0.1', '6443', '127.0.0.1:8001'
NODE_ADDRESS = '10.0.0.254'
CONTROLLERS = ('statefulset,daemonset,job,disruption,serviceaccount,garbagecollector,'
               'persistentvolumeclaim-protection-controller')
# The pause before a container is restarted. A kubelet begins with 10 s.
RESTART_SECONDS = 3
# The pods whose containers cannot start, as on a node with a fault.
down = set()
# The running pods, by their names.
pods = {}
names_lock = threading.Lock()


def api(method, path, body=None):
    """Sends a request about the core objects of the namespace. Returns None if the object does not exist."""
    kind = 'application/merge-patch+json' if method == 'PATCH' else 'application/json'
    url, data = f'{PROXY}/api/v1/namespaces/{NAMESPACE}/{path}', None if body is None else json.dumps(body)
    response = harness.exchange(method, url, data, headers={'Content-Type': kind})
    if response.status in (404, 409):
        return None
    if response.status >= 300:
        raise ConnectionError(response.body)
    return json.loads(response.body)


def secret(name):
    data = api('GET', f'secrets/{name}')['data']
    return {key: base64.b64decode(value).decode() for key, value in data.items()}


def start_control_plane():
    token = secrets.token_hex()
    (WORK / 'tokens').write_text(f'{token},admin,admin,system:masters\n')
    run('openssl', 'genrsa', '-out', WORK / 'accounts.key', '2048')
    os.environ['KUBECONFIG'] = str(WORK / 'kubeconfig')
    (WORK / 'kubeconfig').write_text(json.dumps({
        'clusters': [{'name': 'c', 'cluster': {'server': f'https://{API_HOST}:{API_PORT}',
                                               'certificate-authority': f'{WORK}/apiserver.crt'}}],
        'users': [{'name': 'u', 'user': {'token': token}}], 'current-context': 'c',
        'contexts': [{'name': 'c', 'context': {'cluster': 'c', 'user': 'u', 'namespace': NAMESPACE}}]}))

    def start(name, arguments):
        harness.Process([name, *arguments.split()], WORK / f'{name}.log', cwd=WORK).start()

    start('synod', 'serve --name store --member store=127.0.0.1:2380,127.0.0.1:2379')
    start('kube-apiserver', f'--etcd-servers=http://127.0.0.1:2379 --cert-dir=. --bind-address={API_HOST} '
          f'--advertise-address={API_HOST} --endpoint-reconciler-type=none --token-auth-file=tokens '
          '--authorization-mode=RBAC --service-account-issuer=test --service-account-key-file=accounts.key '
          '--service-account-signing-key-file=accounts.key --service-cluster-ip-range=10.96.0.0/16')
    until(lambda: sh('kubectl get --raw=/readyz'))
    start('kube-controller-manager',
          f'--kubeconfig=kubeconfig --controllers={CONTROLLERS} --leader-elect=false --secure-port=0')
    start('kubectl', 'proxy')
    sh(f'kubectl create namespace {NAMESPACE}; kubectl create -f -',
       input=json.dumps({'apiVersion': 'v1', 'kind': 'Node', 'metadata': {'name': 'node1'}}))
    sh('kubectl taint node node1 node.kubernetes.io/not-ready-')
    until(lambda: api('GET', 'serviceaccounts/default'))

    (WORK / 'bin').mkdir()
    (WORK / 'bin/kubectl').write_text(f"""#!/bin/sh
[ "$1" = exec ] || exec {shutil.which('kubectl')} "$@"
if [ "$2" = -i ]; then shift; else exec </dev/null; fi
pod=$2 && shift 3 && exec sh {WORK}/bin/$pod "$@"
""")
    (WORK / 'bin/kubectl').chmod(0o755)
    os.environ['PATH'] = f'{WORK}/bin:{os.environ["PATH"]}'
    in_background(watch_pods)


def in_background(work):
    """Runs a function in a thread. A failure ends the script."""
    def guarded():
        try:
            work()
        except Exception:
            traceback.print_exc()
            os._exit(1)
    threading.Thread(target=guarded, daemon=True).start()


def watch_pods():
    started = set()
    while True:
        for manifest in api('GET', 'pods')['items']:
            name, uid = manifest['metadata']['name'], manifest['metadata']['uid']
            if uid not in started and name not in pods and (volumes := volumes_of(manifest)) is not None:
                api('POST', f'pods/{name}/binding', {'metadata': {'name': name}, 'target': {'name': 'node1'}})
                started.add(uid)
                pods[name] = Pod(manifest, volumes)
                in_background(pods[name].live)
        time.sleep(0.5)


def volumes_of(manifest):
    """Returns the directory of each volume. Like the scheduler, it waits for claims that can be used."""
    directories = {}
    for volume in manifest['spec'].get('volumes', []):
        directory = f'{manifest["metadata"]["uid"]}-{volume["name"]}'
        if 'hostPath' in volume:
            directory = volume['hostPath']['path'].lstrip('/')
        elif 'persistentVolumeClaim' in volume:
            claim = api('GET', f'persistentvolumeclaims/{volume["persistentVolumeClaim"]["claimName"]}')
            if not claim or 'deletionTimestamp' in claim['metadata']:
                return None
            directory = claim['metadata']['uid']
        directories[volume['name']] = WORK / 'volumes' / directory
    return directories


def publish_names():
    """Names each pod of a headless service, and the ready pods of each other service."""
    with names_lock:
        lines = ['127.0.0.1 localhost']
        for service in api('GET', 'services')['items']:
            name, spec = f'{service["metadata"]["name"]}.{NAMESPACE}.svc', service['spec']
            for pod in list(pods.values()):
                if spec['selector'].items() <= pod.labels.items() and (
                        pod.is_ready or spec.get('publishNotReadyAddresses')):
                    prefix = f'{pod.name}.' if spec['clusterIP'] == 'None' else ''
                    lines.append(f'{pod.address} {prefix}{name}')
        (WORK / 'shared/hosts.new').write_text('\n'.join(lines) + '\n')
        (WORK / 'shared/hosts.new').rename(WORK / 'shared/hosts')


class Pod(Host):
    """One pod, with a new address or that of the node. The image `broken` has a program that fails."""

    def __init__(self, manifest, volumes):
        metadata, self.spec = manifest['metadata'], manifest['spec']
        self.uid, self.labels, self.volumes = metadata['uid'], metadata['labels'], volumes
        self.containers = self.spec.get('initContainers', []) + self.spec['containers']
        self.is_ready, self.has_failed = False, False
        group = self.spec['securityContext'].get('fsGroup', 0)
        for volume in self.spec.get('volumes', []):
            run('install', '-dm770', '-g', group, volumes[volume['name']])
            files = secret(volume['secret']['secretName']) if 'secret' in volume else {}
            for file, text in (self.service_account() if 'projected' in volume else files).items():
                (volumes[volume['name']] / file).write_text(text)
        mounts = self.containers[0].get('volumeMounts', [])
        super().__init__(metadata['name'], {mount['mountPath']: volumes[mount['name']] for mount in mounts},
                         NODE_ADDRESS if self.spec.get('hostNetwork') else None)
        self.user = '{runAsUser}:{runAsGroup}'.format(**self.spec['securityContext'])

    def service_account(self):
        token = api('POST', f'serviceaccounts/{self.spec["serviceAccountName"]}/token', {})['status']['token']
        return {'token': token, 'namespace': NAMESPACE, 'ca.crt': (WORK / 'apiserver.crt').read_text()}

    def start_container(self, container):
        variables = {'KUBERNETES_SERVICE_HOST': API_HOST, 'KUBERNETES_SERVICE_PORT': API_PORT}
        fields = {'metadata.name': self.name, 'spec.nodeName': 'node1', 'status.hostIP': NODE_ADDRESS}
        for variable in container['env']:
            source = variable.get('valueFrom', {})
            if reference := source.get('secretKeyRef'):
                value = secret(reference['name'])[reference['key']]
            elif reference := source.get('configMapKeyRef'):
                value = api('GET', f'configmaps/{reference["name"]}')['data'][reference['key']]
            elif source:
                value = fields[source['fieldRef']['fieldPath']]
            else:
                value = re.sub(r'\$\((\w+)\)', lambda name: variables[name[1]], variable['value'])
            variables[variable['name']] = value
        self.variables = variables
        (WORK / 'bin' / self.name).write_text(f'exec {shlex.join(self.command())} "$@"')
        is_broken = container['image'] == 'broken' or self.name in down
        self.start('container', ['/bin/false'] if is_broken else container['command'])
        return self.running['container']

    def live(self):
        publish_names()
        self.report('Running')
        if self.spec['restartPolicy'] == 'Never':
            has_failed = any(self.start_container(container).popen.wait() for container in self.containers)
            self.report('Failed' if has_failed else 'Succeeded')
        else:
            self.keep_running(*self.containers)
            self.report('Failed')

        while not self.is_deleted():
            time.sleep(0.5)
        self.holder.kill()
        del pods[self.name]
        publish_names()
        api('DELETE', f'pods/{self.name}', {'gracePeriodSeconds': 0, 'preconditions': {'uid': self.uid}})

    def keep_running(self, container):
        readiness = container['readinessProbe']
        while not self.must_end():
            process = self.start_container(container)
            has_started, failures = 'startupProbe' not in container, 0
            while process.is_running() and not self.must_end() and self.name not in down:
                has_started = has_started or self.passes(container, container['startupProbe'])
                failures = 0 if has_started and self.passes(container, readiness) else failures + 1
                if self.is_ready != (failures == 0) and not 0 < failures < readiness['failureThreshold']:
                    self.report('Running', is_ready=failures == 0)
                time.sleep(min(2, readiness['periodSeconds']))
            self.stop('container')
            self.report('Running')
            if not self.must_end():
                time.sleep(RESTART_SECONDS)

    def passes(self, container, probe):
        ports = {port['name']: port['containerPort'] for port in container['ports']}
        with contextlib.suppress(OSError, subprocess.TimeoutExpired):
            if 'exec' in probe:
                run(*self.command(*probe['exec']['command']), timeout=probe['timeoutSeconds'])
            elif get := probe.get('httpGet'):
                harness.request('GET', f'{self.address}:{ports[get["port"]]}{get["path"]}',
                                timeout=probe['timeoutSeconds'])
            else:
                sh(f': </dev/tcp/{self.address}/{ports[probe["tcpSocket"]["port"]]}')
            return True
        return False

    def is_deleted(self):
        metadata = (api('GET', f'pods/{self.name}') or {}).get('metadata', {})
        return metadata.get('uid') != self.uid or 'deletionTimestamp' in metadata

    def must_end(self):
        return self.has_failed or self.is_deleted()

    def report(self, phase, is_ready=False):
        self.is_ready = is_ready
        publish_names()
        now = time.strftime('%Y-%m-%dT%H:%M:%SZ', time.gmtime())
        condition = {'type': 'Ready', 'status': str(is_ready), 'lastTransitionTime': now}
        api('PATCH', f'pods/{self.name}/status', {'status': {'phase': phase, 'conditions': [condition]}})

    def log(self):
        return (WORK / f'{self.name}-container.log').read_text()
