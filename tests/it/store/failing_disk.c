/* A library for LD_PRELOAD that makes one call on the files of a storage fail.
 *
 * FAULT_CALLS  the calls that count: scan (reads of a segment), read, write, sync, name, or change (all but reads)
 * FAULT_AT     the number of the call that fails, from 1
 * FAULT_KIND   once, forever (all later calls fail too), short (a read ends early, a write is torn), or kill
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

/* A process that hangs ends, so that the test fails. */
__attribute__((constructor)) static void limit(void) { alarm(120); }

static int is(const char *variable, const char *value) { return !strcmp(getenv(variable), value); }

static int path_fails(const char *calls, const char *path) {
    static int count;
    int changes = strcmp(calls, "read") && strcmp(calls, "scan");
    if (!(is("FAULT_CALLS", calls) || (changes && is("FAULT_CALLS", "change"))) || !strstr(path, "/storage/state"))
        return 0;
    int number = __sync_add_and_fetch(&count, 1), at = atoi(getenv("FAULT_AT"));
    if (number < at || (number > at && !is("FAULT_KIND", "forever")))
        return 0;
    REAL(write)(2, "fault injected\n", 15);
    if (is("FAULT_KIND", "kill"))
        _exit(9);
    errno = EIO;
    return 1;
}

static int fails(const char *calls, int fd) {
    char link[64], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return readlink(link, path, sizeof path - 1) > 0 && path_fails(calls, path);
}

static ssize_t failed_read(void) { return is("FAULT_KIND", "short") ? 0 : -1; }

ssize_t pread64(int fd, void *to, size_t size, off64_t at) {
    int failed = fails("read", fd) || (size > 500000 && fails("scan", fd));
    return failed ? failed_read() : REAL(pread64)(fd, to, size, at);
}

ssize_t read(int fd, void *to, size_t size) { return fails("read", fd) ? failed_read() : REAL(read)(fd, to, size); }

ssize_t pwrite64(int fd, const void *from, size_t size, off64_t at) {
    if (!fails("write", fd))
        return REAL(pwrite64)(fd, from, size, at);
    REAL(pwrite64)(fd, from, is("FAULT_KIND", "short") ? size / 2 : 0, at);
    /* The error arrives after later writes have finished. */
    usleep(20000);
    errno = EIO;
    return -1;
}

ssize_t write(int fd, const void *from, size_t size) {
    if (!fails("write", fd))
        return REAL(write)(fd, from, size);
    REAL(write)(fd, from, is("FAULT_KIND", "short") ? size / 2 : 0);
    errno = EIO;
    return -1;
}

int fsync(int fd) { return fails("sync", fd) ? -1 : REAL(fsync)(fd); }

int fdatasync(int fd) { return fails("sync", fd) ? -1 : REAL(fdatasync)(fd); }

int sync_file_range(int fd, off64_t at, off64_t size, unsigned flags) {
    return fails("sync", fd) ? -1 : REAL(sync_file_range)(fd, at, size, flags);
}

int ftruncate64(int fd, off64_t size) { return fails("name", fd) ? -1 : REAL(ftruncate64)(fd, size); }

int rename(const char *from, const char *to) { return path_fails("name", to) ? -1 : REAL(rename)(from, to); }

int unlink(const char *path) { return path_fails("name", path) ? -1 : REAL(unlink)(path); }

struct dirent64 *readdir64(DIR *folder) {
    /* The end of a folder differs from an error only by errno. */
    int before = errno;
    if (fails("name", dirfd(folder)))
        return NULL;
    errno = before;
    return REAL(readdir64)(folder);
}
