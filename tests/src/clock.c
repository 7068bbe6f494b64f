// Moves the clocks of the program that loads this library: the wall clock by CLOCK_OFFSET seconds, or both clocks by what
// the test writes into the file CLOCK_FILE while the program runs. Debian's libfaketime allocates memory when it is first
// asked for the time, which jemalloc does while it starts: they wait for each other forever.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

// Seconds for the wall clock and for the monotonic clock.
static const volatile int64_t *moved;

__attribute__((constructor)) static void open_file(void) {
    const char *name = getenv("CLOCK_FILE");
    int file = name ? open(name, O_RDONLY | O_CLOEXEC) : -1;
    if (file >= 0) {
        void *start = mmap(NULL, 2 * sizeof(int64_t), PROT_READ, MAP_SHARED, file, 0);
        moved = start == MAP_FAILED ? NULL : start;
        close(file);
    }
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    const char *offset = getenv("CLOCK_OFFSET");
    int result = syscall(SYS_clock_gettime, clock, now);
    if (result != 0) {
        return result;
    }
    if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE) {
        now->tv_sec += (offset ? atol(offset) : 0) + (moved ? moved[0] : 0);
    } else if (clock == CLOCK_MONOTONIC && moved) {
        now->tv_sec += moved[1];
    }
    return result;
}

// Postfix asks by these calls. In a node they must stay as they are, because RocksDB gives the kernel deadlines from them.
#ifdef OLDER_CALLS
time_t time(time_t *result) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (result) {
        *result = now.tv_sec;
    }
    return now.tv_sec;
}

int gettimeofday(struct timeval *restrict result, void *restrict zone) {
    struct timespec now;
    (void)zone;
    clock_gettime(CLOCK_REALTIME, &now);
    result->tv_sec = now.tv_sec;
    result->tv_usec = now.tv_nsec / 1000;
    return 0;
}
#endif
