/*
 * batch: loads one iSCSI LUN like client.c, with its arguments and its report, at much less CPU
 * time. One system call sends all PDUs that are ready on a connection, and one receives all that
 * have arrived. It takes one URL, one LUN and no rate.
 *
 *   batch URL read|write|check random|sequential|once BLOCK_BYTES QUEUE_DEPTH CONNECTIONS SECONDS
 *         [1 [OFFSET SIZE]]
 *
 * It keeps to MaxCmdSN and to the negotiated lengths. A command counts only with the status GOOD,
 * no residual, and all of its data moved; anything else ends the run with status 1.
 *
 * "check", with "once" or "sequential" and SECONDS 0, writes each block, reads it back and compares
 * all bytes. Each 8 bytes hold their offset in the LUN plus a number that is new in each run, and
 * that it prints.
 */
#define _GNU_SOURCE
#include <poll.h>

#include "load.h"
#include "session.h"

enum {
	INPUT = 256 << 10, /* bytes per recv */
	SLOT_BITS = 12,    /* of a task tag; the others count the slot's commands */
	MAX_ATTENTIONS = 8,

	READS = 0x40,
	WRITES = 0x20,
	SIMPLE = 0x01,
	HAS_STATUS = 0x01, /* of a Data-In */
	RESIDUALS = 0x1e,

	TEST_UNIT_READY = 0x00,
	READ_16 = 0x88,
	WRITE_16 = 0x8a,
	READ_CAPACITY_16 = 0x9e,
	CAPACITY_BYTES = 32
};

struct slot { /* one command */
	uint32_t task;
	uint8_t operation;
	bool under_way, good;
	uint32_t length, moved; /* bytes */
	uint64_t offset, submitted;
	uint8_t *data;
	struct slot *next; /* among those that wait for the window */
};

struct connection {
	struct session session;
	struct share share;
	struct slot *slots, *waiting, *last_waiting;
	int busy; /* slots that wait or are under way, or a logout */

	uint8_t header[HEADER]; /* of the PDU that is being received */
	uint32_t have;          /* bytes of that PDU */
	struct slot *slot;      /* that it belongs to, or NULL */
};

static struct connection conns[MAX_CONNECTIONS];
static bool checking;
static uint64_t salt;

static bool moves_blocks(const struct slot *s) { return s->operation == READ_16 || s->operation == WRITE_16; }
static uint64_t pattern(uint64_t offset) { return htole64(offset + salt); }

/* queue_command lets a slot wait for the window. */
static void queue_command(struct connection *c, struct slot *s, uint8_t operation, uint32_t length)
{
	s->operation = operation;
	s->length = length;
	s->moved = 0;
	s->next = NULL;
	*(c->waiting == NULL ? &c->waiting : &c->last_waiting->next) = s;
	c->last_waiting = s;
	c->busy++;
}

static void submit(struct connection *c, struct slot *s, uint64_t now)
{
	s->offset = next_block(&c->share) * load.block;
	s->submitted = now;
	/* Outside a check, one word keeps the blocks different. */
	for (uint32_t i = 0; load.write && i < (checking ? load.block / 8 : 1); i++)
		((uint64_t *)s->data)[i] = pattern(s->offset + 8 * i);
	queue_command(c, s, load.write ? WRITE_16 : READ_16, load.block);
}

/* data_out queues a sequence of Data-Out PDUs with a write's data up to end. */
static void data_out(struct session *to, struct slot *s, uint32_t transfer, uint32_t end)
{
	for (uint32_t number = 0; s->moved < end; number++) {
		uint32_t length = least(end - s->moved, to->segment);
		uint8_t flags = s->moved + length == end ? FINAL : 0;
		uint8_t *h = enqueue(to, OP_DATA_OUT, flags, s->task, s->data + s->moved, length);
		h[AT_LUN + 1] = to->lun;
		put32(h + AT_TRANSFER, transfer);
		put32(h + AT_DATA_SN, number);
		put32(h + AT_OFFSET, s->moved);
		s->moved += length;
	}
}

static void put_cdb(uint8_t *cdb, const struct slot *s)
{
	cdb[0] = s->operation;
	if (moves_blocks(s)) {
		put32(cdb + 2, (uint32_t)(s->offset / SECTOR >> 32));
		put32(cdb + 6, (uint32_t)(s->offset / SECTOR));
		put32(cdb + 10, s->length / SECTOR);
	} else if (s->operation == READ_CAPACITY_16) {
		cdb[1] = 0x10;
		put32(cdb + 10, s->length);
	}
}

/* issue queues a command, with as much of its data as the target takes unasked. */
static void issue(struct session *to, struct slot *s)
{
	uint8_t flags = SIMPLE | (s->length > 0 ? READS : 0);
	uint32_t unasked = 0;
	if (s->operation == WRITE_16) {
		uint32_t burst = least(s->length, to->first_burst);
		flags = SIMPLE | WRITES;
		s->moved = to->immediate_data ? least(burst, to->segment) : 0;
		unasked = to->initial_r2t ? s->moved : burst;
	}
	s->task = (s->task + (1u << SLOT_BITS)) & INT32_MAX;
	s->under_way = true;
	uint8_t *h = enqueue(to, OP_COMMAND, flags | (s->moved == unasked ? FINAL : 0), s->task, s->data, s->moved);
	h[AT_LUN + 1] = to->lun;
	put32(h + AT_TRANSFER, s->length);
	put32(h + AT_SN, to->cmd_sn++);
	put_cdb(h + AT_CDB, s);
	data_out(to, s, NO_TAG, unasked);
}

static void transmit(struct connection *c)
{
	for (; c->waiting != NULL && window_open(&c->session); c->waiting = c->waiting->next)
		issue(&c->session, c->waiting);
	if (has_output(&c->session))
		flush(&c->session);
}

static void compare(const struct slot *s)
{
	for (uint32_t i = 0; i < s->length / 8; i++)
		if (((const uint64_t *)s->data)[i] != pattern(s->offset + 8 * i)) {
			fprintf(stderr, "client: check: wrong data at byte %" PRIu64 "\n", s->offset + 8 * i);
			exit(1);
		}
}

/* finish takes a command's status from the PDU that has arrived. */
static void finish(struct connection *c, struct slot *s, uint64_t now)
{
	const uint8_t *h = c->header;
	s->under_way = false;
	s->good = h[2] == 0 && h[3] == 0;
	c->busy--;
	if (s->operation == TEST_UNIT_READY)
		return;
	if (!s->good)
		die("command", "the status is not GOOD");
	if (!moves_blocks(s))
		return;
	if (h[1] & RESIDUALS)
		die("command", "a residual");
	if (s->moved != s->length)
		die("command", "a status before all data");
	if (checking && !load.write)
		compare(s);
	record(s->submitted, now);
	if (!over(&c->share, now))
		submit(c, s, now);
}

/* begin_pdu checks a header, before its data arrives. */
static void begin_pdu(struct connection *c)
{
	const uint8_t *h = c->header;
	uint32_t task = get32(h + AT_TASK), index = task & ((1u << SLOT_BITS) - 1);
	c->slot = NULL;
	if (get32(h + AT_LENGTH) > MAX_SEGMENT)
		die("target", "a PDU longer than negotiated");
	if (h[0] == OP_NOP_IN || h[0] == OP_LOGOUT_RESPONSE)
		return;
	if (h[0] != OP_RESPONSE && h[0] != OP_DATA_IN && h[0] != OP_R2T)
		die("target", "a Reject or another PDU that is not expected");
	if (index >= (uint32_t)load.depth || c->slots[index].task != task || !c->slots[index].under_way)
		die("target", "an answer to no command");
	struct slot *s = c->slot = &c->slots[index];
	if (h[0] == OP_RESPONSE)
		return;
	uint32_t length = h[0] == OP_R2T ? get32(h + AT_DESIRED) : data_length(h);
	if ((h[0] == OP_R2T) != (s->operation == WRITE_16) || get32(h + AT_OFFSET) != s->moved ||
	    length > s->length - s->moved || length > c->session.max_burst)
		die("target", "data out of place");
}

static void answer_ping(struct session *to, const uint8_t *ping)
{
	uint8_t *h = enqueue(to, IMMEDIATE | OP_NOP_OUT, FINAL, NO_TAG, NULL, 0);
	memcpy(h + AT_LUN, ping + AT_LUN, 8);
	put32(h + AT_TRANSFER, get32(ping + AT_TRANSFER));
	put32(h + AT_SN, to->cmd_sn);
}

static void end_pdu(struct connection *c, uint64_t now)
{
	const uint8_t *h = c->header;
	bool status = h[0] == OP_RESPONSE || (h[0] == OP_DATA_IN && h[1] & HAS_STATUS);
	take_numbers(&c->session, h, status);
	if (h[0] == OP_DATA_IN)
		c->slot->moved += data_length(h);
	if (status)
		finish(c, c->slot, now);
	else if (h[0] == OP_R2T)
		data_out(&c->session, c->slot, get32(h + AT_TRANSFER), c->slot->moved + get32(h + AT_DESIRED));
	else if (h[0] == OP_NOP_IN && get32(h + AT_TRANSFER) != NO_TAG)
		answer_ping(&c->session, h);
	else if (h[0] == OP_LOGOUT_RESPONSE)
		c->busy--;
}

/* take_data takes bytes of a data segment or its padding. It copies only what will be looked at. */
static void take_data(struct connection *c, const uint8_t *from, uint32_t n)
{
	uint32_t at = c->have - HEADER, length = data_length(c->header);
	if (c->header[0] == OP_DATA_IN && at < length && (checking || !moves_blocks(c->slot)))
		memcpy(c->slot->data + c->slot->moved + at, from, least(n, length - at));
}

/* take_input receives once. PDUs may begin and end anywhere in what arrives. */
static void take_input(struct connection *c)
{
	static uint8_t input[INPUT];
	const uint8_t *p = input, *end = p + receive(&c->session, input, INPUT);
	uint64_t now = now_ns();
	for (uint32_t n; p < end; p += n) {
		if (c->have < HEADER) {
			n = least((uint32_t)(end - p), HEADER - c->have);
			memcpy(c->header + c->have, p, n);
			if (c->have + n == HEADER)
				begin_pdu(c);
		} else {
			n = least((uint32_t)(end - p), HEADER + padded(data_length(c->header)) - c->have);
			take_data(c, p, n);
		}
		c->have += n;
		if (c->have == HEADER + padded(data_length(c->header))) {
			c->have = 0;
			end_pdu(c, now);
		}
	}
}

/* watch fills in what to wait for, and reports whether any connection is busy. */
static bool watch(struct pollfd *fds)
{
	bool busy = false;
	for (int i = 0; i < load.connections; i++) {
		const struct session *s = &conns[i].session;
		fds[i].fd = conns[i].busy > 0 ? s->sock : -1;
		fds[i].events = has_output(s) ? POLLIN | POLLOUT : POLLIN;
		busy |= conns[i].busy > 0;
	}
	return busy;
}

/* run serves the connections until all commands are answered. */
static void run(void)
{
	static struct pollfd fds[MAX_CONNECTIONS];
	for (int i = 0; i < load.connections; i++)
		transmit(&conns[i]);
	while (watch(fds)) {
		int ready = 1;
		if (load.connections == 1 && fds[0].events == POLLIN)
			fds[0].revents = POLLIN; /* recv waits */
		else
			ready = poll(fds, (nfds_t)load.connections, IDLE_MS);
		if (ready == 0 || (ready < 0 && errno != EINTR))
			die("poll", ready == 0 ? "no answer for ten seconds" : strerror(errno));
		for (int i = 0; ready > 0 && i < load.connections; i++) {
			if (fds[i].revents & ~POLLOUT)
				take_input(&conns[i]);
			if (fds[i].revents != 0)
				transmit(&conns[i]);
		}
	}
}

/* ask runs one command that moves no blocks. */
static const struct slot *ask(struct connection *c, uint8_t operation, uint32_t length)
{
	queue_command(c, c->slots, operation, length);
	run();
	return c->slots;
}

static void connect_to(struct connection *c, const char *url, int number)
{
	c->session = open_session(url, number, (size_t)load.depth * (load.block / SECTOR + 2));
	if ((c->slots = calloc((size_t)load.depth, sizeof(*c->slots))) == NULL)
		die("slots", "out of memory");
	for (int i = 0; i < load.depth; i++) {
		c->slots[i].task = (uint32_t)i;
		c->slots[i].data = new_buffer();
	}
	for (int tries = 0; !ask(c, TEST_UNIT_READY, 0)->good; tries++) /* takes the unit attentions */
		if (tries == MAX_ATTENTIONS)
			die("LUN", "not ready");
}

static uint64_t lun_bytes(struct connection *c)
{
	const struct slot *s = ask(c, READ_CAPACITY_16, CAPACITY_BYTES);
	if (s->moved < 12 || get32(s->data + 8) != SECTOR)
		die("READ CAPACITY(16)", "no sectors of 512 bytes");
	return (((uint64_t)get32(s->data) << 32 | get32(s->data + 4)) + 1) * SECTOR;
}

/* pass runs the load on a LUN of so many bytes. */
static void pass(uint64_t bytes)
{
	uint64_t now = now_ns();
	start_clock(now);
	for (int i = 0; i < load.connections; i++) {
		struct connection *c = &conns[i];
		c->share = share_of(bytes, i);
		for (int j = 0; j < load.depth && !over(&c->share, now); j++)
			submit(c, &c->slots[j], now);
	}
	run();
}

static void log_out(struct connection *c)
{
	put32(enqueue(&c->session, IMMEDIATE | OP_LOGOUT, FINAL, 0, NULL, 0) + AT_SN, c->session.cmd_sn);
	c->busy++;
	run();
}

static void check(uint64_t bytes)
{
	salt = now_ns() * 0x9E3779B97F4A7C15u;
	load.write = true;
	pass(bytes);
	load.write = false;
	pass(bytes);
	printf("%" PRIu64 "\n", salt);
}

int main(int argc, char **argv)
{
	if (argc != 8 && argc != 9 && argc != 11) {
		fprintf(stderr, "usage: batch URL read|write|check random|sequential|once BLOCK_BYTES "
				"QUEUE_DEPTH CONNECTIONS SECONDS [1 [OFFSET SIZE]]\n");
		return 2;
	}
	parse(argc, argv);
	checking = strcmp(argv[2], "check") == 0;
	if (load.hold || load.luns != 1 || load.depth > 1 << SLOT_BITS || (checking && (load.random || load.seconds > 0)))
		die("arguments", "out of range");
	for (int i = 0; i < load.connections; i++)
		connect_to(&conns[i], argv[1], i);
	uint64_t bytes = lun_bytes(&conns[0]), from = now_ns();
	if (load.seconds > 0)
		signal(SIGINT, interrupt);
	if (checking) {
		check(bytes);
	} else {
		pass(bytes);
		report(from);
	}
	for (int i = 0; i < load.connections; i++)
		log_out(&conns[i]);
	return 0;
}
