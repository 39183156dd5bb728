/* Preloaded into a node: every sync takes half a second while the file SLOW_SYNC_SWITCH exists. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int slowly(long call, int fd) {
    const char *path = getenv("SLOW_SYNC_SWITCH");
    if (path && access(path, F_OK) == 0) usleep(500000);
    return syscall(call, fd);
}

int fsync(int fd) { return slowly(SYS_fsync, fd); }
int fdatasync(int fd) { return slowly(SYS_fdatasync, fd); }
