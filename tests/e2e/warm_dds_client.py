"""`dds` for shell scripts: hands its command line and standard streams to the fork server of warm_dds.py."""

import json
import os
import socket
import sys

ours, theirs = socket.socketpair()
request = json.dumps([sys.argv[2:], dict(os.environ), os.getcwd()]).encode()
socket.send_fds(socket.socket(fileno=int(sys.argv[1])), [request], [0, 1, 2, theirs.fileno()])
theirs.close()
sys.exit(int(ours.recv(16)))
