// Preloaded into each node of a lockstep cluster; see lockstep.py. It replaces the clocks, counts
// copied bytes, and writes a callgrind profile on SIGUSR2.
//
// The variables need no synchronization, because all threads share one core without time slices.

#define _GNU_SOURCE
#include <assert.h>
#include <fcntl.h>
#include <inttypes.h>
#include <link.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <time.h>
#include <valgrind/callgrind.h>

// The contents of the file that the driver and all nodes map.
struct clock {
    uint64_t now_us;
    uint64_t ignores_timeouts;
};

static struct clock unshared;
static volatile struct clock *shared = &unshared;
static uint64_t copied_bytes;
static sigset_t dump_signal;

// Each reading takes a microsecond, so that measured durations are not zero.
int clock_gettime(clockid_t, struct timespec *time) {
    uint64_t now_us = ++shared->now_us;
    *time = (struct timespec){now_us / 1000000, now_us % 1000000 * 1000};
    return 0;
}

// The kernel measures a timeout in real time. Without it, a due timer fires at the next event.
int epoll_wait(int epoll, struct epoll_event *events, int events_max, int timeout_ms) {
    if (shared->ignores_timeouts && timeout_ms > 0) {
        timeout_ms = -1;
    }
    return epoll_pwait(epoll, events, events_max, timeout_ms, nullptr);
}

// glibc's `memmove`, under a name that this library does not replace.
void *__memmove_chk(void *to, const void *from, size_t bytes, size_t capacity);

void *memmove(void *to, const void *from, size_t bytes) {
    copied_bytes += bytes;
    return __memmove_chk(to, from, bytes, bytes);
}

[[gnu::alias("memmove")]] void *memcpy(void *to, const void *from, size_t bytes);

static void *dump_on_signal(void *) {
    int received;
    while (sigwait(&dump_signal, &received) == 0) {
        char description[64];
        snprintf(description, sizeof description, "%" PRIu64 " copied bytes", copied_bytes);
        copied_bytes = 0;
        CALLGRIND_DUMP_STATS_AT(description);
    }
    return nullptr;
}

[[gnu::constructor]] static void start() {
    // The programs that launch valgrind load this library too.
    if (!RUNNING_ON_VALGRIND) {
        return;
    }
    int file = open(getenv("LOCKSTEP_CLOCK"), O_RDWR);
    shared = mmap(nullptr, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    assert(shared != MAP_FAILED);

    // rustix bypasses libc: it reads clocks through a function pointer, at this offset of the
    // program.
    uintptr_t offset = strtoull(getenv("LOCKSTEP_RUSTIX_CLOCK"), nullptr, 16);
    *(void **)(_r_debug.r_map->l_addr + offset) = clock_gettime;

    pthread_t thread;
    sigaddset(&dump_signal, SIGUSR2);
    pthread_sigmask(SIG_BLOCK, &dump_signal, nullptr);
    int error = pthread_create(&thread, nullptr, dump_on_signal, nullptr);
    assert(error == 0);
}
