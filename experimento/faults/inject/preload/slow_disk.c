/* LD_PRELOAD library that delays each fsync(2) and fdatasync(2). The file named by SLOW_DISK holds the delay in
 * milliseconds, as a decimal number. It is read on every call, so the delay can change while processes run. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static void delay(void) {
    char text[32];
    const char *name = getenv("SLOW_DISK");
    int file = name == NULL ? -1 : open(name, O_RDONLY | O_CLOEXEC);
    if (file < 0) {
        return;
    }
    ssize_t length = read(file, text, sizeof text - 1);
    close(file);
    text[length > 0 ? length : 0] = '\0';
    usleep((useconds_t)atol(text) * 1000);
}

int fsync(int descriptor) {
    delay();
    return (int)syscall(SYS_fsync, descriptor);
}

int fdatasync(int descriptor) {
    delay();
    return (int)syscall(SYS_fdatasync, descriptor);
}
