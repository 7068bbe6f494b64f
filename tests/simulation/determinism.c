/* Replaces the C library's randomness and clocks in a process that has POSTHOUSE_SIMULATION_SEED. That fixes the order
 * of hash maps, the crate rand, openraft's election timeouts, and tokio's choices in select!. The clocks stand still:
 * the node reads those of its simulated machine, and only certificates are made and checked by these. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <sys/types.h>
#include <time.h>

/* START_MS of the simulated machines. */
#define START_SECONDS 1798761600

static int is_simulated;
static uint64_t state;
static long (*real_syscall)(long, ...);

__attribute__((constructor(101))) static void begin(void) {
    const char *seed = getenv("POSTHOUSE_SIMULATION_SEED");
    real_syscall = (long (*)(long, ...))dlsym(RTLD_NEXT, "syscall");
    is_simulated = seed != NULL;
    state = seed ? strtoull(seed, NULL, 10) : 0;
}

ssize_t getrandom(void *buffer, size_t length, unsigned flags) {
    if (!is_simulated) return real_syscall(SYS_getrandom, buffer, length, flags);
    for (size_t at = 0; at < length; at++) {
        /* Knuth's generator from MMIX; its high bits are the good ones. */
        state = state * 6364136223846793005u + 1442695040888963407u;
        ((unsigned char *)buffer)[at] = (unsigned char)(state >> 56);
    }
    return (ssize_t)length;
}

/* Older versions of the crate getrandom make the system call themselves. */
long syscall(long number, ...) {
    long argument[6];
    va_list arguments;
    va_start(arguments, number);
    for (int at = 0; at < 6; at++) argument[at] = va_arg(arguments, long);
    va_end(arguments);
    if (number == SYS_getrandom) return getrandom((void *)argument[0], (size_t)argument[1], (unsigned)argument[2]);
    return real_syscall(number, argument[0], argument[1], argument[2], argument[3], argument[4], argument[5]);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    if (!is_simulated) return (int)real_syscall(SYS_clock_gettime, clock, now);
    /* The crate quanta waits for the monotonic clock to advance, so that clock counts a microsecond for each call. */
    static long micros;
    long passed = clock == CLOCK_MONOTONIC ? ++micros : 0;
    *now = (struct timespec){.tv_sec = START_SECONDS + passed / 1000000, .tv_nsec = passed % 1000000 * 1000};
    return 0;
}
