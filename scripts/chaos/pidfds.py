"""Signals a process through a pidfd, so that no later owner of its id gets a signal.

Python has these calls only if it was built with recent kernel headers, and conda-forge's build was not.
"""

import ctypes
import os
import signal

# System calls since Linux 5.1 have the same numbers on x86-64, ARM and RISC-V.
SYS_PIDFD_SEND_SIGNAL = 424
SYS_PIDFD_OPEN = 434

LIBC = ctypes.CDLL(None, use_errno=True)


def system_call(*arguments: int) -> int:
    result: int = LIBC.syscall(*map(ctypes.c_long, arguments))
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return result


def pidfd_open(pid: int) -> int:
    """Returns a descriptor for the caller to close. Raises `ProcessLookupError` if the process is gone."""
    return system_call(SYS_PIDFD_OPEN, pid, 0)


def pidfd_send_signal(pidfd: int, number: signal.Signals) -> None:
    """Raises `ProcessLookupError` if the process is gone."""
    system_call(SYS_PIDFD_SEND_SIGNAL, pidfd, number, 0, 0)
