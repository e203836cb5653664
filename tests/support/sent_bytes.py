"""Runs `dds`, and prints as the last line of standard error how many bytes the kernel has sent on its TCP connections."""

import asyncio
import socket
import struct
import sys

from dds import platforms
from dds.apps.cli.main import run

BYTES_ACKED = struct.Struct("120xQ")  # in Linux's tcp_info


def main():
    connections = []

    def keep(event, arguments):
        if event == "socket.connect" and arguments[0].type == socket.SOCK_STREAM and arguments[0].family != socket.AF_UNIX:
            connections.append(arguments[0].dup())  # so that its counters outlive it

    platforms.new_event_loop = lambda **_: asyncio.new_event_loop()  # uvloop connects without the audit event
    sys.addaudithook(keep)
    status = run(sys.argv[1:])
    infos = (each.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, BYTES_ACKED.size) for each in connections)
    print(sum(BYTES_ACKED.unpack(each)[0] for each in infos), file=sys.stderr)
    return status


if __name__ == "__main__":
    sys.exit(main())
