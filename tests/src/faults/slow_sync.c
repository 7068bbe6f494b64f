// Delays each sync of the program that loads this library by the milliseconds in the file SYNC_DELAY_FILE.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static void delay(void) {
    const char *name = getenv("SYNC_DELAY_FILE");
    int file = name ? open(name, O_RDONLY | O_CLOEXEC) : -1;
    if (file < 0) {
        return;
    }
    char text[16] = "";
    ssize_t length = read(file, text, sizeof text - 1);
    close(file);
    if (length > 0) {
        usleep(1000 * atoi(text));
    }
}

int fsync(int file) {
    delay();
    return syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    delay();
    return syscall(SYS_fdatasync, file);
}
