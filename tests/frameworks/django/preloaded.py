"""An application for uWSGI that uses its clients while it loads, before the workers are forked."""

import os
import socket

from django.core.cache import cache
from django.core.wsgi import get_wsgi_application

plain_send = socket.socket.send


def logged_send(connection: socket.socket, data: bytes) -> int:
    """Shows a shared connection even in a run in which no two responses are swapped."""
    os.write(2, f"process {os.getpid()} uses socket {os.fstat(connection.fileno()).st_ino}\n".encode())
    return plain_send(connection, data)


socket.socket.send = logged_send
application = get_wsgi_application()
cache.get("settings")
