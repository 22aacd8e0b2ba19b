/* A network with a delay between three namespaces, for kernels without netem.
 *
 * The arguments are the namespaces' files. The relay creates the device "wire" in each, prints an empty line, and
 * passes each IPv4 packet to the namespace that the last byte of its destination names (1 to 3). Each line on
 * standard input sets the one-way delay in nanoseconds. The relay ends with its input.
 */
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/if_tun.h>
#include <net/if.h>
#include <poll.h>
#include <sched.h>
#include <stdio.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

enum { HOSTS = 3, QUEUED = 4096, MTU = 9000 };
static const long SECOND = 1000000000;
static struct packet { long due, size; unsigned char data[MTU]; } queue[QUEUED];

static long now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * SECOND + time.tv_nsec;
}

static int create_device(const char *namespace) {
    struct ifreq request = {.ifr_name = "wire", .ifr_flags = IFF_TUN | IFF_NO_PI};
    if (setns(open(namespace, O_RDONLY), CLONE_NEWNET)) err(1, "%s", namespace);
    int device = open("/dev/net/tun", O_RDWR);
    if (device < 0 || ioctl(device, TUNSETIFF, &request)) err(1, "/dev/net/tun");
    return device;
}

int main(int count, char **arguments) {
    struct pollfd inputs[1 + HOSTS] = {{STDIN_FILENO, POLLIN}};
    long delay = 0, head = 0, tail = 0;
    if (count != 1 + HOSTS) errx(2, "name three network namespaces");
    for (int host = 1; host <= HOSTS; host++) inputs[host] = (struct pollfd){create_device(arguments[host]), POLLIN};
    prctl(PR_SET_TIMERSLACK, 1);
    setbuf(stdin, NULL);
    dprintf(STDOUT_FILENO, "\n");
    for (;;) {
        for (; head < tail && queue[head % QUEUED].due <= now(); head++) {
            struct packet *packet = &queue[head % QUEUED];
            int version = packet->data[0] >> 4, host = packet->data[19];
            if (version == 4 && host >= 1 && host <= HOSTS) (void)!write(inputs[host].fd, packet->data, packet->size);
        }
        long wait = head < tail ? queue[head % QUEUED].due - now() : SECOND;
        if (wait < 0) wait = 0;
        ppoll(inputs, 1 + HOSTS, &(struct timespec){wait / SECOND, wait % SECOND}, NULL);
        for (int host = 1; host <= HOSTS && tail - head < QUEUED; host++) {
            struct packet *packet = &queue[tail % QUEUED];
            if (inputs[host].revents && (packet->size = read(inputs[host].fd, packet->data, MTU)) > 0) {
                packet->due = now() + delay;
                tail++;
            }
        }
        if (inputs[0].revents && scanf("%ld", &delay) != 1) return 0;
    }
}
