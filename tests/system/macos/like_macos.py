"""Code that hides from a Python process what only Linux has."""

from __future__ import annotations

# As sitecustomize, this also reaches the process of a shared node.
LIKE_MACOS = """
import asyncio, fcntl, os, re, select, selectors, shutil, socket, sys, tempfile, time, types, urllib.request, zoneinfo
import click, lmdb, trio

# trio has its own macOS backend, so it keeps epoll here.
trio._core._io_epoll.select = types.SimpleNamespace(**vars(select))
for module, names in (
    (os, r"fdatasync|posix_fa.*|POSIX_FADV.*|pipe2|sched_(?!yield|get_prio).*|SCHED_(BATCH|IDLE|RESET.*)"
         r"|timerfd.*|TFD_.*|memfd_create|MFD_.*|pidfd_open|P_PIDFD|splice|SPLICE_.*|copy_file_range|getrandom|GRND_.*"
         r"|eventfd.*|EFD_.*|.*xattr|XATTR_.*|[gs]etres[ug]id|RWF_.*|O_(DIRECT|NOATIME|PATH|TMPFILE|LARGEFILE|RSYNC)"
         r"|unshare|setns|waitid"),
    (select, r"epoll|EPOLL.*|POLLRDHUP|POLLMSG"),
    (socket, r"TCP_(KEEPIDLE|USER_TIMEOUT|CORK|QUICKACK|DEFER_ACCEPT|INFO|CONGESTION|LINGER2|SYNCNT|WINDOW_CLAMP)"
             r"|SO_(PEERCRED|PASSCRED|PEERSEC|PASSSEC|DOMAIN|PROTOCOL|MARK|PRIORITY|BINDTODEVICE|INCOMING_.*)"
             r"|SOCK_(CLOEXEC|NONBLOCK)|MSG_(MORE|CONFIRM|ERRQUEUE|FASTOPEN|CMSG_CLOEXEC)|SCM_CREDENTIALS"
             r"|AF_(PACKET|NETLINK|VSOCK)"),
    (time, r"CLOCK_(BOOTTIME|TAI)"),
):
    for name in [name for name in vars(module) if re.fullmatch(names, name)]:
        delattr(module, name)
select.kqueue = None
# These modules chose Linux's calls when they were imported.
selectors.DefaultSelector, shutil._copyxattr = selectors.PollSelector, lambda *_, **__: None
tempfile._O_TMPFILE_WORKS = False
real_fcntl, fcntl.F_FULLFSYNC = fcntl.fcntl, 51
fcntl.fcntl = lambda fd, command, *rest: os.fsync(fd) if command == 51 else real_fcntl(fd, command, *rest)
sys.platform = "darwin"
"""
