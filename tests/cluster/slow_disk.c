// Makes the disk of a process slow, or lets it hang: a library for LD_PRELOAD.
//
// While the file NORN_TEST_SLOW_DISK contains a number, each sync takes that many times as long. While the number is 0, none ends.
// A negative number adds that many milliseconds to each sync, whatever the disk below takes.

#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long factor(void) {
    long number = 1;
    FILE *file = fopen(getenv("NORN_TEST_SLOW_DISK"), "re");
    if (file) {
        if (fscanf(file, "%ld", &number) != 1) number = 1;
        fclose(file);
    }
    return number;
}

static long now_us(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

static int slowly(int call, int fd) {
    long began = now_us();
    int failed = syscall(call, fd), error = errno;
    long took = now_us() - began, times;
    while ((times = factor()) == 0) usleep(10000);
    if (times > 1) usleep(took * (times - 1));
    if (times < 0) usleep(-times * 1000);
    errno = error;
    return failed;
}

int fsync(int fd) { return slowly(SYS_fsync, fd); }
int fdatasync(int fd) { return slowly(SYS_fdatasync, fd); }
