// A file that is as slow as a disk, to be put behind a loop device.
//
//     slowdisk IMAGE MOUNTPOINT MIB_PER_SECOND SEEK_MS
//
// MOUNTPOINT/disk serves IMAGE one request at a time. A request costs its bytes at the given rate,
// and one seek if it does not begin within 1 MiB after the end of the last one. A flush after
// writes costs one seek. Writes pay a third of a seek, because a real drive caches and sorts them.
// This is a model: compare programs on it, but do not quote its rates.
//
// The process writes its id to IMAGE.pid. SIGUSR1 makes the disk twenty times slower, and SIGUSR2
// undoes that. SIGSTOP makes it hang. If IMAGE.bad exists at the start, it lists the offsets of bad
// sectors. Reading one fails until it is written.
#define FUSE_USE_VERSION 31
#include <errno.h>
#include <fcntl.h>
#include <fuse.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

static int image, is_dirty;
static off_t size, head;
static double bytes_per_second, seek_seconds, busy_until;
static volatile sig_atomic_t slowdown = 1;
static FILE *pid_file;
static long bad[1024], bad_count;

static void on_signal(int number) { slowdown = number == SIGUSR1 ? 20 : 1; }

// Runs after FUSE has moved into the background.
static void *on_init(struct fuse_conn_info *connection, struct fuse_config *config) {
    signal(SIGUSR1, on_signal);
    signal(SIGUSR2, on_signal);
    fprintf(pid_file, "%d\n", getpid());
    fclose(pid_file);
    return NULL;
}

static void spend(double seconds) {
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    double now = t.tv_sec + t.tv_nsec / 1e9;
    // Two milliseconds of slack keep the cost of FUSE itself out of the model.
    if (busy_until < now - 0.002) busy_until = now - 0.002;
    busy_until += seconds * slowdown;
    if (busy_until > now) usleep((busy_until - now) * 1e6);
}

static void move(off_t at, size_t length, double seek) {
    int is_near = at >= head && at - head <= 1 << 20;
    spend(length / bytes_per_second + (is_near ? 0 : seek));
    head = at + length;
}

static int on_getattr(const char *path, struct stat *st, struct fuse_file_info *file) {
    if (!strcmp(path, "/"))
        *st = (struct stat){.st_mode = S_IFDIR | 0700, .st_nlink = 2};
    else if (!strcmp(path, "/disk"))
        *st = (struct stat){.st_mode = S_IFREG | 0600, .st_nlink = 1, .st_size = size};
    else
        return -ENOENT;
    return 0;
}

static int on_open(const char *path, struct fuse_file_info *file) {
    file->direct_io = 1;
    return 0;
}

static int on_read(const char *path, char *bytes, size_t length, off_t at,
                   struct fuse_file_info *file) {
    move(at, length, seek_seconds);
    for (int i = 0; i < bad_count; i++)
        if (bad[i] >= at && bad[i] < at + length) return -EIO;
    ssize_t done = pread(image, bytes, length, at);
    return done < 0 ? -errno : done;
}

static int on_write(const char *path, const char *bytes, size_t length, off_t at,
                    struct fuse_file_info *file) {
    move(at, length, seek_seconds / 3);
    is_dirty = 1;
    for (int i = bad_count - 1; i >= 0; i--)
        if (bad[i] >= at && bad[i] < at + length) bad[i] = bad[--bad_count];
    ssize_t done = pwrite(image, bytes, length, at);
    return done < 0 ? -errno : done;
}

static int on_fsync(const char *path, int only_data, struct fuse_file_info *file) {
    if (is_dirty) spend(seek_seconds);
    is_dirty = 0;
    return 0;
}

int main(int count, char **arguments) {
    if (count != 5 || (image = open(arguments[1], O_RDWR)) < 0) return 2;
    char path[4096];
    snprintf(path, sizeof path, "%s.pid", arguments[1]);
    if (!(pid_file = fopen(path, "w"))) return 2;
    snprintf(path, sizeof path, "%s.bad", arguments[1]);
    FILE *list = fopen(path, "r");
    while (list && bad_count < 1024 && fscanf(list, "%ld", &bad[bad_count]) == 1) bad_count++;

    size = lseek(image, 0, SEEK_END);
    bytes_per_second = atof(arguments[3]) * (1 << 20);
    seek_seconds = atof(arguments[4]) / 1000;
    struct fuse_operations operations = {.init = on_init, .getattr = on_getattr, .open = on_open,
                                         .read = on_read, .write = on_write, .fsync = on_fsync};
    char *options[] = {arguments[0], "-s", arguments[2]};
    return fuse_main(3, options, &operations, NULL);
}
