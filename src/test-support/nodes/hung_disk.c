/* For LD_PRELOAD: fsync and fdatasync hang while the file named by HANG_WHILE exists. */
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int sync_later(long call, int fd) {
    const char *file = getenv("HANG_WHILE");
    while (file && access(file, F_OK) == 0) usleep(10000);
    return (int)syscall(call, fd);
}

int fsync(int fd) { return sync_later(SYS_fsync, fd); }

int fdatasync(int fd) { return sync_later(SYS_fdatasync, fd); }
