/* What both clients share: the arguments, the order of blocks, and the figures. */
#include <inttypes.h>
#include <signal.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <time.h>

enum {
	SECTOR = 512,
	MAX_CONNECTIONS = 1024,
	SUB_BITS = 6, /* 64 linear steps per power of two */
	BUCKETS = 64 << SUB_BITS,
	WARM_UP_MS = 300,
	SHORT_WARM_UP_MS = 100, /* for runs of less than 0.5 s */
	IDLE_MS = 10000 /* no answer for so long is a hang */
};

struct load {
	bool write, random, once, hold;
	int luns;
	uint64_t offset, size; /* size 0: up to the LUN's end */
	uint32_t block;
	int depth, connections;
	double seconds;
	uint64_t gap; /* nanoseconds between commands; 0: no rate */
	uint64_t stride, count; /* see batch.c; 0: none */
};

struct share { /* of the LUN, for one connection */
	uint64_t first, step;         /* in units of load.block */
	uint64_t blocks, next;        /* in steps */
	uint64_t state;               /* of the random numbers */
};

static struct load load;
static uint64_t histogram[BUCKETS];
static uint64_t completed; /* all of them */
static uint64_t finished;  /* those that count: after the warm-up, in time */
static uint64_t measured_from, stop_at;
static uint64_t longest; /* of all commands */
static volatile sig_atomic_t interrupted;

static void interrupt(int number)
{
	interrupted = number;
}

static void die(const char *what, const char *why)
{
	fprintf(stderr, "client: %s: %s\n", what, why);
	exit(1);
}

static uint64_t now_ns(void)
{
	struct timespec t;
	clock_gettime(CLOCK_MONOTONIC, &t);
	return (uint64_t)t.tv_sec * 1000000000u + (uint64_t)t.tv_nsec;
}

static unsigned bucket_of(uint64_t ns)
{
	if (ns < (1u << SUB_BITS))
		return (unsigned)ns;
	unsigned shift = 63 - SUB_BITS - (unsigned)__builtin_clzll(ns);
	return ((shift + 1) << SUB_BITS) + (unsigned)((ns >> shift) & ((1u << SUB_BITS) - 1));
}

static uint64_t bucket_low(unsigned bucket)
{
	unsigned power = bucket >> SUB_BITS, step = bucket & ((1u << SUB_BITS) - 1);
	return power == 0 ? step : (uint64_t)((1u << SUB_BITS) + step) << (power - 1);
}

static double percentile_us(double share)
{
	uint64_t seen = 0, want = (uint64_t)(share * (double)finished);
	for (unsigned b = 0; b < BUCKETS; b++) {
		seen += histogram[b];
		if (seen > want)
			return (double)bucket_low(b) / 1000.0;
	}
	return 0;
}

static uint64_t chance(struct share *c)
{
	c->state ^= c->state << 13; /* xorshift64 */
	c->state ^= c->state >> 7;
	c->state ^= c->state << 17;
	return c->state;
}

/*
 * scatter is a pseudo-random permutation of the numbers below blocks. Each step is a bijection on
 * numbers of that many bits; a result that is out of range is mapped again.
 */
static uint64_t scatter(uint64_t number, uint64_t blocks)
{
	unsigned bits = blocks > 4 ? 64 - (unsigned)__builtin_clzll(blocks - 1) : 2;
	uint64_t mask = (1ull << bits) - 1;
	do {
		number = number * 0x9E3779B97F4A7C15u & mask;
		number ^= number >> bits / 2;
		number = number * 0xD6E8FEB86659FD93u & mask;
		number ^= number >> bits / 2;
	} while (number >= blocks);
	return number;
}

static uint64_t next_block(struct share *c)
{
	if (load.once) {
		if (c->next == c->blocks)
			die("once", "no block is left: take less time or a larger LUN");
		return c->first + scatter(c->next++, c->blocks) * c->step;
	}
	uint64_t number = c->next++;
	return c->first + (load.random ? chance(c) : number) % c->blocks * c->step;
}

/* has_window reports whether the figures cover a fixed time after a warm-up. Otherwise they cover all commands. */
static bool has_window(void)
{
	return load.seconds > 0 && load.stride == 0;
}

static bool over(const struct share *c, uint64_t now)
{
	if (load.count > 0 && c->next >= load.count)
		return true;
	return now >= stop_at || (!has_window() && c->next >= c->blocks);
}

/* share_of returns what a connection uses of a LUN of so many bytes. */
static struct share share_of(uint64_t bytes, int number)
{
	if (load.offset > bytes || load.size > bytes - load.offset)
		die("LUN", "ends before the part that is to be used");
	uint64_t step = load.stride > 0 ? load.stride / load.block : 1;
	uint64_t total = (load.size > 0 ? load.size : bytes - load.offset) / load.block / step;
	uint64_t blocks = load.random ? total : total / (uint64_t)load.connections;
	if (blocks == 0)
		die("LUN", "too small");
	return (struct share){
		.first = load.offset / load.block + (load.random ? 0 : blocks * step * (uint64_t)number),
		.step = step,
		.blocks = blocks,
		/* Each run takes other blocks, so that no cache profits from the run before. */
		.state = 0x9E3779B97F4A7C15u * (now_ns() + (uint64_t)number) | 1,
	};
}

/* new_buffer returns room for one block. */
static void *new_buffer(void)
{
	void *data;
	if (posix_memalign(&data, 4096, load.block) != 0)
		die("buffer", "out of memory");
	return memset(data, 0xA5, load.block);
}

static void start_clock(uint64_t now)
{
	uint64_t warm_up_ms = load.seconds < 0.5 ? SHORT_WARM_UP_MS : WARM_UP_MS;
	measured_from = now + (has_window() ? warm_up_ms * 1000000u : 0);
	stop_at = load.seconds > 0 ? measured_from + (uint64_t)(load.seconds * 1e9) : UINT64_MAX;
}

/* record counts a command that has succeeded. */
static void record(uint64_t submitted, uint64_t now)
{
	completed++;
	if (now - submitted > longest)
		longest = now - submitted;
	if (interrupted && now < stop_at)
		stop_at = now;
	if (now >= measured_from && (now <= stop_at || !has_window())) {
		histogram[bucket_of(now - submitted)]++;
		finished++;
	}
}

static double cpu_seconds(void)
{
	struct rusage u;
	getrusage(RUSAGE_SELF, &u);
	return (double)(u.ru_utime.tv_sec + u.ru_stime.tv_sec) +
	       (double)(u.ru_utime.tv_usec + u.ru_stime.tv_usec) / 1e6;
}

/* report prints the figures of a run that began at from. */
static void report(uint64_t from)
{
	double elapsed = (double)(has_window() ? stop_at - measured_from : now_ns() - from) / 1e9;
	printf("{\"completed\":%" PRIu64 ",\"seconds\":%.3f,\"iops\":%.1f,\"p50us\":%.1f,\"p99us\":%.1f,"
	       "\"maxus\":%.1f,\"clientCPU\":%.3f}\n", completed, elapsed, (double)finished / elapsed,
	       percentile_us(0.50), percentile_us(0.99), (double)longest / 1000.0, cpu_seconds());
}

static void parse(int argc, char **argv)
{
	load.luns = argc > 8 ? atoi(argv[8]) : 1;
	load.offset = argc > 10 ? strtoull(argv[9], NULL, 10) : 0;
	load.size = argc > 10 ? strtoull(argv[10], NULL, 10) : 0;
	load.gap = argc > 11 && atof(argv[11]) > 1 ? (uint64_t)(1e9 / atof(argv[11])) : 0;
	load.hold = strcmp(argv[2], "hold") == 0;
	load.write = strcmp(argv[2], "write") == 0;
	load.random = strcmp(argv[3], "random") == 0;
	load.once = strcmp(argv[3], "once") == 0;
	load.block = (uint32_t)strtoul(argv[4], NULL, 10);
	load.depth = atoi(argv[5]);
	load.connections = atoi(argv[6]);
	load.seconds = atof(argv[7]);
	if (load.block == 0 || load.block % SECTOR != 0 || load.depth < 1 ||
	    load.connections < 1 || load.connections > MAX_CONNECTIONS || load.seconds < 0 || load.luns < 1)
		die("arguments", "out of range");
}
