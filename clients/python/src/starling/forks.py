"""State that a forked child must not share with its parent: connections, locks, queues and sender names."""

import os
from collections.abc import Callable


class PerProcess[T]:
    """A value that each process creates for itself at the first use. Safe for threads.

    It goes by the process id, because servers that fork in C, such as uWSGI, run no hook of Python.

    A child keeps its parent's value, but never touches it. A lock in it may be held forever, and closing a
    connection could end the parent's TLS session, or remove the socket from the parent's event loop.
    """

    __slots__ = ("_by_process", "_create")

    def __init__(self, create: Callable[[], T]) -> None:
        """`create` may run in several threads at once, and only one result is kept."""
        self._create = create
        self._by_process: dict[int, T] = {}

    def get(self) -> T:
        """Returns the value of this process. Don't keep it while a user's function runs, which may fork."""
        process = os.getpid()
        if process not in self._by_process:
            # `setdefault` is atomic. A lock could be inherited while another thread holds it.
            self._by_process.setdefault(process, self._create())
        return self._by_process[process]
