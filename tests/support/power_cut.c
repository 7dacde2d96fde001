/* LD_PRELOAD library that records what each fsync(2) and fdatasync(2) makes durable, for power_cut.py.
 *
 * For a file or a directory below POWER_CUT_DISK, it writes a copy to POWER_CUT_COPIES. The copy is named after the
 * inode and its birth time. A directory's copy has a line for each entry: its kind, the name of its copy, and its name. */
#define _GNU_SOURCE
#include <dirent.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int identify(int descriptor, const char *name, char *identity, int *is_directory) {
    struct statx info;
    if (statx(descriptor, name, AT_EMPTY_PATH | AT_SYMLINK_NOFOLLOW, STATX_BASIC_STATS | STATX_BTIME, &info) != 0) {
        return 0;
    }
    sprintf(identity, "%llu-%lld.%u", info.stx_ino, info.stx_btime.tv_sec, info.stx_btime.tv_nsec);
    *is_directory = S_ISDIR(info.stx_mode);
    return 1;
}

static void list_entries(const char *link, int copy) {
    DIR *directory = opendir(link);
    for (struct dirent *entry; directory && (entry = readdir(directory));) {
        char identity[64];
        int is_directory;
        if (entry->d_name[0] != '.' && identify(dirfd(directory), entry->d_name, identity, &is_directory)) {
            dprintf(copy, "%s %s %s\n", is_directory ? "directory" : "file", identity, entry->d_name);
        }
    }
    if (directory) {
        closedir(directory);
    }
}

static void copy_content(int descriptor, const char *link, int copy) {
    /* Closing another descriptor of a database would release SQLite's locks, so reopen only what is write-only. */
    int is_readable = (fcntl(descriptor, F_GETFL) & O_ACCMODE) != O_WRONLY;
    int source = is_readable ? descriptor : open(link, O_RDONLY | O_CLOEXEC);
    char block[16384];
    ssize_t length;
    for (off_t offset = 0; (length = pread(source, block, sizeof block, offset)) > 0; offset += length) {
        if (write(copy, block, (size_t)length) != length) {
            abort();
        }
    }
    if (!is_readable) {
        close(source);
    }
}

static int record(int descriptor) {
    const char *disk = getenv("POWER_CUT_DISK");
    const char *copies = getenv("POWER_CUT_COPIES");
    char link[64], path[PATH_MAX] = "", identity[64], final[PATH_MAX], partial[PATH_MAX], lock_path[PATH_MAX];
    int is_directory;
    sprintf(link, "/proc/self/fd/%d", descriptor);
    if (!disk || readlink(link, path, sizeof path - 1) < 0 || strncmp(path, disk, strlen(disk)) != 0 ||
        !identify(descriptor, "", identity, &is_directory)) {
        return 0;
    }
    sprintf(final, "%s/%s", copies, strcmp(path, disk) == 0 ? "root" : identity);
    sprintf(partial, "%s/%s.partial", copies, identity);
    sprintf(lock_path, "%s/%s.lock", copies, identity);

    int lock = open(lock_path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);  /* or an older copy could replace a newer one */
    flock(lock, LOCK_EX);
    int copy = open(partial, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
    if (is_directory) {
        list_entries(link, copy);
    } else {
        copy_content(descriptor, link, copy);
    }
    close(copy);
    rename(partial, final);
    flock(lock, LOCK_UN);
    return close(lock);
}

int fsync(int descriptor) { return record(descriptor); }

int fdatasync(int descriptor) { return record(descriptor); }
