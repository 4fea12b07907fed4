"""The script that runs protoc with limits. Its arguments are seconds of CPU time, bytes of memory, and protoc's own.

macOS refuses a limit below the address space in use, which is hundreds of GiB: there the limit is added to that.
Windows has no such limits, so only `compiler.MAX_WAIT_SECONDS` applies.
"""

import sys

from grpc_tools import protoc

if __name__ == "__main__":
    if sys.platform != "win32":
        import resource

        def _limit(kind: int, value: int) -> bool:
            """Set a soft limit, and return whether the system has accepted it."""
            hard = resource.getrlimit(kind)[1]
            soft = value if hard == resource.RLIM_INFINITY else min(value, hard)
            try:
                resource.setrlimit(kind, (soft, hard))
            except OSError, ValueError:
                return False
            return True

        seconds, step = map(int, sys.argv[1:3])
        _limit(resource.RLIMIT_CORE, 0)
        _limit(resource.RLIMIT_CPU, seconds)

        # Find the lowest multiple of the memory limit that is accepted. Above the first, it is what is already in use.
        size = next(size for size in range(step, 1 << 47, step) if _limit(resource.RLIMIT_AS, size))
        if size > step:
            _limit(resource.RLIMIT_AS, size + step)
    sys.exit(protoc.main(["protoc", *sys.argv[3:]]))
