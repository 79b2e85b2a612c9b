"""A gRPC client on a bare socket. It is cheap enough to load a server, and can break the rules."""

import itertools
import socket
import struct

DATA, HEADERS, RESET, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 3, 4, 6, 8
END_STREAM = ACK = 1
END_HEADERS = 4
FRAME_BYTES_MAX = 16_384
WINDOW_BYTES = 1 << 30


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def message(fields):
    """Encodes protobuf fields, which are numbers or bytes, by their tags."""
    return b''.join(
        varint(tag << 3) + varint(value)
        if isinstance(value, int)
        else varint(tag << 3 | 2) + varint(len(value)) + value
        for tag, value in fields.items()
    )


def prefixed(body, is_compressed=False):
    return struct.pack('>BI', is_compressed, len(body)) + body


def frame(kind, flags, stream, content=b''):
    return len(content).to_bytes(3, 'big') + struct.pack('>BBI', kind, flags, stream) + content


def literal(text):
    length = len(text)
    return (bytes([length]) if length < 127 else b'\x7f' + varint(length - 127)) + text.encode()


class Connection:
    """Sends without regard to flow control, so a call must fit the server's initial window."""

    def __init__(self, port, source='127.0.0.1', metadata=None):
        self.socket = socket.create_connection(('127.0.0.1', port), 30, (source, 0))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.socket.makefile('rb')
        self.streams = itertools.count(1, 2)
        self.metadata = metadata or {}
        self.socket.sendall(
            b'PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n'
            + frame(SETTINGS, 0, 0, struct.pack('>HI', 4, WINDOW_BYTES))
            + frame(WINDOW_UPDATE, 0, 0, struct.pack('>I', WINDOW_BYTES))
        )
        self.read_frame()

    def send(self, *call, **options):
        self.socket.sendall(self.encode(*call, **options))

    def encode(self, method, data, count=1, ending='end'):
        """Returns the frames that begin calls. Their `ending` is `end`, `reset` or `none`."""
        headers = {
            ':method': 'POST',
            ':scheme': 'http',
            ':path': f'/etcdserverpb.{method}',
            ':authority': 'localhost',
            'content-type': 'application/grpc',
            **self.metadata,
        }
        block = b''.join(b'\0' + literal(name) + literal(value) for name, value in headers.items())
        frames = []
        for stream in itertools.islice(self.streams, count):
            frames.append(frame(HEADERS, END_HEADERS, stream, block))
            for at in range(0, len(data), FRAME_BYTES_MAX):
                is_last = ending == 'end' and at + FRAME_BYTES_MAX >= len(data)
                frames.append(frame(DATA, END_STREAM * is_last, stream, data[at : at + FRAME_BYTES_MAX]))
            if ending == 'reset':
                frames.append(frame(RESET, 0, stream, struct.pack('>I', 8)))
        return b''.join(frames)

    def receive(self):
        """Reads until a call ends, and returns the data that came meanwhile."""
        pieces = []
        while True:
            kind, flags, content = self.read_frame()
            if kind == DATA:
                pieces.append(content)
            elif kind == HEADERS and flags & END_STREAM or kind == RESET and any(content):
                break
        data = b''.join(pieces)
        if data:
            self.socket.sendall(frame(WINDOW_UPDATE, 0, 0, struct.pack('>I', len(data))))
        return data

    def stream(self, method, bodies):
        """Begins a call that stays open, and yields its responses."""
        self.send(method, b''.join(map(prefixed, bodies)), ending='none')
        data = b''
        while True:
            kind, flags, content = self.read_frame()
            if kind == RESET or kind == HEADERS and flags & END_STREAM:
                raise ConnectionError(f'{method} has ended')
            if kind == DATA:
                data += content
            while len(data) >= (end := 5 + int.from_bytes(data[1:5], 'big')):
                yield data[5:end]
                data = data[end:]

    def call(self, method, body):
        self.send(method, prefixed(body))
        if not (response := self.receive()):
            raise ConnectionError(f'{method} was refused')
        return response

    def read_frame(self):
        head = self.reader.read(9)
        if len(head) < 9:
            raise ConnectionError('the server has closed the connection')
        kind, flags = head[3:5]
        content = self.reader.read(int.from_bytes(head[:3], 'big'))
        if kind in (SETTINGS, PING) and not flags & ACK:
            self.socket.sendall(frame(kind, ACK, 0, content if kind == PING else b''))
        return kind, flags, content


def write_keys(connection, count):
    """Writes keys below `list/`, with values of 256 bytes."""
    for first in range(0, count, 100):
        puts = (message({1: b'list/%08d' % key, 2: b'v' * 256}) for key in range(first, first + 100))
        connection.call('KV/Txn', b''.join(message({2: message({2: put})}) for put in puts))


LIST_ALL = message({1: b'list/', 2: b'list0'})
