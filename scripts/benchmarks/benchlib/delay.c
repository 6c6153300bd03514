// One direction of link.py: copies packets from standard input to standard output, each NANOSECONDS after its arrival.
// In C, because it shares the CPU with what is being measured.
#include <err.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/select.h>
#include <time.h>
#include <unistd.h>

#define NS_PER_S 1000000000
#define PACKET_BYTES_MAX 65535
// Further packets wait in the device's queue.
#define IN_FLIGHT_MAX 512

static char packets[IN_FLIGHT_MAX][PACKET_BYTES_MAX];
static ssize_t lengths[IN_FLIGHT_MAX];
static int64_t departures_ns[IN_FLIGHT_MAX];
static int oldest, in_flight;

static int64_t clock_ns(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (int64_t)time.tv_sec * NS_PER_S + time.tv_nsec;
}

static void receive(int64_t delay_ns) {
    int slot = (oldest + in_flight++) % IN_FLIGHT_MAX;
    lengths[slot] = read(STDIN_FILENO, packets[slot], PACKET_BYTES_MAX);
    if (lengths[slot] <= 0) err(1, "cannot receive a packet");
    departures_ns[slot] = clock_ns() + delay_ns;
}

static void deliver(void) {
    if (write(STDOUT_FILENO, packets[oldest], lengths[oldest]) < 0) warn("lost a packet");
    // An empty queue starts again at the slot that is in the CPU's cache.
    oldest = --in_flight ? (oldest + 1) % IN_FLIGHT_MAX : 0;
}

static int can_receive_within(int64_t ns) {
    struct timespec timeout = {.tv_sec = ns / NS_PER_S, .tv_nsec = ns % NS_PER_S};
    fd_set input;
    FD_ZERO(&input);
    if (in_flight < IN_FLIGHT_MAX) FD_SET(STDIN_FILENO, &input);
    return pselect(STDIN_FILENO + 1, &input, NULL, NULL, &timeout, NULL) > 0;
}

int main(int count, char **arguments) {
    if (count != 2) errx(2, "usage: delay NANOSECONDS");
    int64_t delay_ns = atoll(arguments[1]);
    // By default a timer may fire 50 microseconds late.
    if (prctl(PR_SET_TIMERSLACK, 1UL) < 0) err(1, "cannot get exact timers");
    while (1) {
        if (!in_flight) receive(delay_ns);
        int64_t left_ns = departures_ns[oldest] - clock_ns();
        if (left_ns <= 0) deliver();
        else if (can_receive_within(left_ns)) receive(delay_ns);
    }
}
