// What real machines do to a process: a library for LD_PRELOAD. Each variable switches one fault on.
//
// NORN_TEST_LOOKUP_MS  Names that end in ".test" resolve to 127.0.0.1 after so many milliseconds.
// NORN_TEST_DEAD_FIRST They have 127.0.0.2 as their first address.
// NORN_TEST_EARLY_END  preadv2 returns 0, as Linux 5.9 may before the end of a file.
// NORN_TEST_CLOSES     The name of each thread that closes a removed segment is added to this file.
// NORN_TEST_LISTINGS   The path of each directory that is listed is added to this file.
// NORN_TEST_FULL_FOR   Writes to files whose paths end with this text find the disk full.
// NORN_TEST_FULL_AT    While this file contains a text, so do writes to paths with that text.
// NORN_TEST_CRAMPED    While a directory has a file of this name, its file system reports one free block.
// NORN_TEST_NO_INODES  While this file contains a text, the creation of files with that text in their paths finds the disk full.
// NORN_TEST_READ_ONLY  While this file contains a text, directories with that text in their paths cannot be created: EROFS.
// NORN_TEST_VOLUME_MIB Each file system reports this size, and that all of it is free.
// NORN_TEST_NO_UNLINK  While this file exists, manifests cannot be removed.
// NORN_TEST_HANG_AT    While this file contains a text, opens and syncs of paths with that text do not return.
// NORN_TEST_COLD_AT    While this file contains a text, paths with that text are not in the page cache, and their reads do not return.
// NORN_TEST_COLD_FAILS Those reads fail with EIO instead.
// NORN_TEST_UNMOUNT_AT Before the first open of a path with this text, the directories NORN_TEST_MOUNT and NORN_TEST_AWAY swap places.

#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <netdb.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/uio.h>
#include <unistd.h>

#define NEXT(name) ((typeof(&name))dlsym(RTLD_NEXT, #name))

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    const char *suffix = name ? strrchr(name, '.') : nullptr, *ms = getenv("NORN_TEST_LOOKUP_MS");
    if (!suffix || strcmp(suffix, ".test")) return NEXT(getaddrinfo)(name, service, hints, found);
    if (ms) usleep(1000 * atoi(ms));
    if (getenv("NORN_TEST_DEAD_FIRST") && !NEXT(getaddrinfo)("127.0.0.2", service, hints, found)) {
        while (*found) found = &(*found)->ai_next;
    }
    return NEXT(getaddrinfo)("127.0.0.1", service, hints, found);
}

// Whether the path contains the text of the file that this variable names.
static int is_selected(const char *variable, const char *path) {
    const char *name = getenv(variable);
    FILE *file = name ? fopen(name, "re") : nullptr;
    if (!file) return 0;
    char text[4096];
    int found = fgets(text, sizeof text, file) && strstr(path, text);
    fclose(file);
    return found;
}

static int hangs_at(const char *path) {
    return is_selected("NORN_TEST_HANG_AT", path);
}

static int is_file_selected(const char *variable, int fd) {
    if (!getenv(variable)) return 0;
    char link[64], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return readlink(link, path, sizeof path - 1) > 0 && is_selected(variable, path);
}

static int is_cold(int fd) {
    return is_file_selected("NORN_TEST_COLD_AT", fd);
}

ssize_t pread(int fd, void *bytes, size_t count, off_t at) {
    if (getenv("NORN_TEST_COLD_FAILS") && is_cold(fd)) {
        errno = EIO;
        return -1;
    }
    while (is_cold(fd)) usleep(20000);
    return NEXT(pread)(fd, bytes, count, at);
}

ssize_t preadv2(int fd, const struct iovec *slices, int count, off_t at, int flags) {
    if (flags & RWF_NOWAIT && is_cold(fd)) {
        errno = EAGAIN;
        return -1;
    }
    return getenv("NORN_TEST_EARLY_END") ? 0 : NEXT(preadv2)(fd, slices, count, at, flags);
}

DIR *opendir(const char *path) {
    const char *listings = getenv("NORN_TEST_LISTINGS");
    FILE *file = listings ? fopen(listings, "ae") : nullptr;
    if (file) {
        fprintf(file, "%s\n", path);
        fclose(file);
    }
    return NEXT(opendir)(path);
}

int open64(const char *path, int flags, ...) {
    while (hangs_at(path)) usleep(20000);
    if (flags & O_CREAT && is_selected("NORN_TEST_NO_INODES", path) && access(path, F_OK)) {
        errno = ENOSPC;
        return -1;
    }
    static atomic_flag is_unmounted = ATOMIC_FLAG_INIT;
    const char *text = getenv("NORN_TEST_UNMOUNT_AT");
    if (text && strstr(path, text) && !atomic_flag_test_and_set(&is_unmounted)) {
        renameat2(AT_FDCWD, getenv("NORN_TEST_MOUNT"), AT_FDCWD, getenv("NORN_TEST_AWAY"), RENAME_EXCHANGE);
    }
    va_list rest;
    va_start(rest, flags);
    int mode = flags & O_CREAT ? va_arg(rest, int) : 0;
    va_end(rest);
    return NEXT(open64)(path, flags, mode);
}

int mkdir(const char *path, mode_t mode) {
    if (!is_selected("NORN_TEST_READ_ONLY", path)) return NEXT(mkdir)(path, mode);
    errno = EROFS;
    return -1;
}

int statvfs(const char *directory, struct statvfs *space) {
    const char *name = getenv("NORN_TEST_CRAMPED");
    int failed = NEXT(statvfs)(directory, space);
    const char *size = getenv("NORN_TEST_VOLUME_MIB");
    if (!failed && size) space->f_blocks = space->f_bfree = space->f_bavail = (atoll(size) << 20) / space->f_frsize;
    if (failed || !name) return failed;
    char path[4096];
    snprintf(path, sizeof path, "%s/%s", directory, name);
    if (!access(path, F_OK)) space->f_bavail = 1;
    return 0;
}

int unlink(const char *path) {
    const char *flag = getenv("NORN_TEST_NO_UNLINK");
    if (!flag || !strstr(path, ".manifest") || access(flag, F_OK)) return NEXT(unlink)(path);
    errno = EACCES;
    return -1;
}

static int is_full_for(int fd) {
    const char *suffix = getenv("NORN_TEST_FULL_FOR");
    if (!suffix) return 0;
    char link[64], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t start = readlink(link, path, sizeof path - 1) - (ssize_t)strlen(suffix);
    return start >= 0 && !strcmp(path + start, suffix);
}

ssize_t pwritev(int fd, const struct iovec *slices, int count, off_t at) {
    if (!is_full_for(fd) && !is_file_selected("NORN_TEST_FULL_AT", fd)) return NEXT(pwritev)(fd, slices, count, at);
    errno = ENOSPC;
    return -1;
}

int close(int fd) {
    const char *closes = getenv("NORN_TEST_CLOSES");
    char link[64], path[4096] = "", thread[17] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (closes && readlink(link, path, sizeof path - 1) > 0 && strstr(path, ".log (deleted)")) {
        FILE *file = fopen(closes, "ae");
        prctl(PR_GET_NAME, thread);
        fprintf(file, "%s\n", thread);
        fclose(file);
    }
    return NEXT(close)(fd);
}

int fdatasync(int fd) {
    char link[64], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (getenv("NORN_TEST_HANG_AT") && readlink(link, path, sizeof path - 1) > 0) {
        while (hangs_at(path)) usleep(20000);
    }
    return NEXT(fdatasync)(fd);
}
