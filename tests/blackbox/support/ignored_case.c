/* Preloaded, this makes the file system ignore the case of names below the directory ROOT. */
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>
#define REAL(name) ((typeof(&name))dlsym(RTLD_NEXT, #name))
#define AS_STORED(path) as_stored(path, (char[PATH_MAX]){0})

/* Each name finds an entry that differs from it only in case, and a new entry keeps its case. */
static const char *as_stored(const char *path, char *out) {
    if (!path || strncmp(path, ROOT "/", strlen(ROOT) + 1)) return path;
    char rest[PATH_MAX], *at;
    strcpy(out, ROOT); strcpy(rest, path + strlen(ROOT));
    for (char *name = strtok_r(rest, "/", &at); name; name = strtok_r(0, "/", &at)) {
        DIR *dir = REAL(opendir)(out);
        for (struct dirent *entry; dir && (entry = readdir(dir));)
            if (!strcasecmp(entry->d_name, name)) strcpy(name, entry->d_name);
        if (dir) closedir(dir);
        strcat(strcat(out, "/"), name);
    }
    return out;
}

int open64(const char *path, int flags, ...) {
    va_list more; va_start(more, flags); int mode = va_arg(more, int); va_end(more);
    return REAL(open64)(AS_STORED(path), flags, mode);
}
int openat64(int dir, const char *path, int flags, ...) {
    va_list more; va_start(more, flags); int mode = va_arg(more, int); va_end(more);
    return REAL(openat64)(dir, AS_STORED(path), flags, mode);
}
int statx(int dir, const char *path, int flags, unsigned mask, struct statx *out) { return REAL(statx)(dir, AS_STORED(path), flags, mask, out); }
int stat64(const char *path, struct stat64 *out) { return REAL(stat64)(AS_STORED(path), out); }
int mkdir(const char *path, mode_t mode) { return REAL(mkdir)(AS_STORED(path), mode); }
int unlink(const char *path) { return REAL(unlink)(AS_STORED(path)); }
int unlinkat(int dir, const char *path, int flags) { return REAL(unlinkat)(dir, AS_STORED(path), flags); }
DIR *opendir(const char *path) { return REAL(opendir)(AS_STORED(path)); }
int rename(const char *from, const char *to) { return REAL(rename)(AS_STORED(from), AS_STORED(to)); }
