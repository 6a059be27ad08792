/*
 * batch: loads one iSCSI LUN like client.c, with its arguments and its report, at much less CPU
 * time. One system call sends all PDUs that are ready on a connection, and one receives all that
 * have arrived. It takes one URL and no rate, and each connection has one of the LUNS.
 *
 *   batch URL read|write|check|unmap|zero|copy random|sequential|once BLOCK_BYTES QUEUE_DEPTH
 *         CONNECTIONS SECONDS [LUNS [OFFSET SIZE]] [OPTION=NUMBER]...
 *
 * "zero" is WRITE SAME of zeroes. "copy" is EXTENDED COPY to the place SIZE bytes further on.
 *
 *   reads=PERCENT  makes that share of the writes reads
 *   stride=BYTES   uses only the first block of each stride, and only once: the run has no warm-up,
 *                  and ends early when no block is left
 *   count=N        ends after N commands on each connection
 *   skew=BYTES     is added to each offset
 *   fua=1, sync=1  make each write durable, by FUA or by a SYNCHRONIZE CACHE after it
 *   digests=1      uses header and data digests
 *   neighbors=N    keeps 32 reads queued on each of the session's next N LUNs, and does not count them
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
	NEIGHBOR_DEPTH = 32, /* Linux's default for a LUN */

	READS = 0x40,
	WRITES = 0x20,
	SIMPLE = 0x01,
	HAS_STATUS = 0x01, /* of a Data-In */
	RESIDUALS = 0x1e,

	TEST_UNIT_READY = 0x00,
	INQUIRY = 0x12,
	SYNCHRONIZE_CACHE = 0x35,
	UNMAP = 0x42,
	EXTENDED_COPY = 0x83,
	READ_16 = 0x88,
	WRITE_16 = 0x8a,
	WRITE_SAME_16 = 0x93,
	READ_CAPACITY_16 = 0x9e,
	NO_OPERATION = 0xff,
	FUA = 0x08,
	CAPACITY_BYTES = 32,
	UNMAP_BYTES = 24,
	COPY_BYTES = 108,
	DESIGNATOR_BYTES = 20
};

struct slot { /* one command */
	uint32_t task;
	uint8_t operation, lun;
	bool neighbor;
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

	uint8_t header[HEADER + DIGEST]; /* of the PDU that is being received */
	uint32_t have;                   /* bytes of that PDU */
	struct slot *slot;               /* that it belongs to, or NULL */
};

static struct connection conns[MAX_CONNECTIONS];
static bool checking;
static uint64_t salt;
static struct { uint64_t reads, skew, fua, sync, digests, neighbors; } options;
static uint8_t other_operation = NO_OPERATION; /* or UNMAP, WRITE_SAME_16 or EXTENDED_COPY, for all commands */
static uint8_t designator[DESIGNATOR_BYTES]; /* of the LUN, for EXTENDED COPY */

static int slot_count(void) { return load.depth + (int)options.neighbors * NEIGHBOR_DEPTH; }
static bool sends_data(const struct slot *s) { return s->operation == WRITE_16 || s->operation == other_operation; }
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

static void put_lba(uint8_t *p, uint64_t offset)
{
	put32(p, (uint32_t)(offset / SECTOR >> 32));
	put32(p + 4, (uint32_t)(offset / SECTOR));
}

/* put_parameters fills in the data of other_operation, and returns its length. */
static uint32_t put_parameters(struct slot *s)
{
	uint8_t *p = memset(s->data, 0, SECTOR);
	if (other_operation == WRITE_SAME_16)
		return SECTOR;
	if (other_operation == UNMAP) { /* a header and one range */
		p[1] = UNMAP_BYTES - 2;
		p[3] = 16;
		put_lba(p + 8, s->offset);
		put32(p + 16, load.block / SECTOR);
		return UNMAP_BYTES;
	}
	/* A header without a list ID, the LUN as source and as destination, and one block-to-block segment (SPC-4). */
	p[1] = 0x18;
	p[3] = 64;
	p[11] = 28;
	for (uint8_t *device = p + 16; device < p + 80; device += 32) {
		device[0] = 0xe4;
		memcpy(device + 4, designator, DESIGNATOR_BYTES);
		put32(device + 28, SECTOR);
	}
	p[80] = 2;
	p[83] = 24;
	p[87] = 1;
	put32(p + 88, load.block / SECTOR);
	put_lba(p + 92, s->offset);
	put_lba(p + 100, s->offset + load.size);
	return COPY_BYTES;
}

static void submit(struct connection *c, struct slot *s, uint64_t now)
{
	s->offset = s->neighbor ? 0 : next_block(&c->share) * load.block + options.skew;
	s->submitted = now;
	if (other_operation != NO_OPERATION && !s->neighbor) {
		queue_command(c, s, other_operation, put_parameters(s));
		return;
	}
	bool write = load.write && !s->neighbor && (options.reads == 0 || chance(&c->share) % 100 >= options.reads);
	/* Outside a check, one word keeps the blocks different. */
	for (uint32_t i = 0; write && i < (checking ? load.block / 8 : 1); i++)
		((uint64_t *)s->data)[i] = pattern(s->offset + 8 * i);
	queue_command(c, s, write ? WRITE_16 : READ_16, load.block);
}

/* data_out queues a sequence of Data-Out PDUs with a write's data up to end. */
static void data_out(struct session *to, struct slot *s, uint32_t transfer, uint32_t end)
{
	for (uint32_t number = 0; s->moved < end; number++) {
		uint32_t length = least(end - s->moved, to->segment);
		uint8_t flags = s->moved + length == end ? FINAL : 0;
		uint8_t *h = enqueue(to, OP_DATA_OUT, flags, s->task, s->data + s->moved, length);
		h[AT_LUN + 1] = s->lun;
		put32(h + AT_TRANSFER, transfer);
		put32(h + AT_DATA_SN, number);
		put32(h + AT_OFFSET, s->moved);
		s->moved += length;
	}
}

static void put_cdb(uint8_t *cdb, const struct slot *s)
{
	cdb[0] = s->operation;
	if (moves_blocks(s) || s->operation == WRITE_SAME_16) {
		cdb[1] = s->operation == WRITE_16 && options.fua ? FUA : 0;
		put_lba(cdb + 2, s->offset);
		put32(cdb + 10, load.block / SECTOR);
	} else if (s->operation == READ_CAPACITY_16 || s->operation == EXTENDED_COPY) {
		cdb[1] = s->operation == READ_CAPACITY_16 ? 0x10 : 0;
		put32(cdb + 10, s->length);
	} else if (s->operation == UNMAP) {
		cdb[8] = UNMAP_BYTES;
	} else if (s->operation == INQUIRY) { /* the page of designators */
		put32(cdb + 1, 0x01830000 | s->length);
	}
}

/* issue queues a command, with as much of its data as the target takes unasked. */
static void issue(struct session *to, struct slot *s)
{
	uint8_t flags = SIMPLE | (s->length > 0 ? READS : 0);
	uint32_t unasked = 0;
	if (sends_data(s)) {
		uint32_t burst = least(s->length, to->first_burst);
		flags = SIMPLE | WRITES;
		s->moved = to->immediate_data ? least(burst, to->segment) : 0;
		unasked = to->initial_r2t ? s->moved : burst;
	}
	s->task = (s->task + (1u << SLOT_BITS)) & INT32_MAX;
	s->under_way = true;
	uint8_t *h = enqueue(to, OP_COMMAND, flags | (s->moved == unasked ? FINAL : 0), s->task, s->data, s->moved);
	h[AT_LUN + 1] = s->lun;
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
	if (s->operation == READ_CAPACITY_16 || s->operation == INQUIRY)
		return;
	if (moves_blocks(s) && h[1] & RESIDUALS)
		die("command", "a residual");
	if (s->moved != s->length)
		die("command", "a status before all data");
	if (checking && !load.write)
		compare(s);
	if (s->operation == WRITE_16 && options.sync) {
		queue_command(c, s, SYNCHRONIZE_CACHE, 0);
		return;
	}
	if (!s->neighbor)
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
	if (index >= (uint32_t)slot_count() || c->slots[index].task != task || !c->slots[index].under_way)
		die("target", "an answer to no command");
	struct slot *s = c->slot = &c->slots[index];
	if (h[0] == OP_RESPONSE)
		return;
	uint32_t length = h[0] == OP_R2T ? get32(h + AT_DESIRED) : data_length(h);
	if ((h[0] == OP_R2T) != sends_data(s) || get32(h + AT_OFFSET) != s->moved ||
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
	uint32_t at = c->have - header_bytes(&c->session), length = data_length(c->header);
	if (c->header[0] == OP_DATA_IN && at < length && (checking || !moves_blocks(c->slot)))
		memcpy(c->slot->data + c->slot->moved + at, from, least(n, length - at));
}

/* take_input receives once. PDUs may begin and end anywhere in what arrives. */
static void take_input(struct connection *c)
{
	static uint8_t input[INPUT];
	const uint8_t *p = input, *end = p + receive(&c->session, input, INPUT);
	uint64_t now = now_ns();
	uint32_t header = header_bytes(&c->session);
	for (uint32_t n; p < end; p += n) {
		if (c->have < header) {
			n = least((uint32_t)(end - p), header - c->have);
			memcpy(c->header + c->have, p, n);
			if (c->have + n == header)
				begin_pdu(c);
		} else {
			n = least((uint32_t)(end - p), pdu_bytes(&c->session, c->header) - c->have);
			take_data(c, p, n);
		}
		c->have += n;
		if (c->have == pdu_bytes(&c->session, c->header)) {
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
static const struct slot *ask(struct connection *c, struct slot *s, uint8_t operation, uint32_t length)
{
	queue_command(c, s, operation, length);
	run();
	return s;
}

static void connect_to(struct connection *c, const char *url, int number)
{
	c->session = open_session(url, number, (size_t)slot_count() * (load.block / SECTOR + 2), options.digests);
	if ((c->slots = calloc((size_t)slot_count(), sizeof(*c->slots))) == NULL)
		die("slots", "out of memory");
	for (int i = 0; i < slot_count(); i++) {
		struct slot *s = &c->slots[i];
		s->task = (uint32_t)i;
		s->data = new_buffer();
		s->neighbor = i >= load.depth;
		s->lun = (uint8_t)(c->session.lun + number % load.luns);
		if (s->neighbor)
			s->lun += (uint8_t)(1 + (i - load.depth) / NEIGHBOR_DEPTH);
		if (i > 0 && s->lun == s[-1].lun)
			continue;
		for (int tries = 0; !ask(c, s, TEST_UNIT_READY, 0)->good; tries++) /* takes the unit attentions */
			if (tries == MAX_ATTENTIONS)
				die("LUN", "not ready");
	}
}

/* find_designator notes the LUN's NAA name. */
static void find_designator(struct connection *c)
{
	const struct slot *s = ask(c, c->slots, INQUIRY, SECTOR);
	for (const uint8_t *d = s->data + 4; d + 4 <= s->data + s->moved; d += 4 + d[3])
		if ((d[1] & 0x3f) == 3 && 4 + d[3] <= DESIGNATOR_BYTES && d + 4 + d[3] <= s->data + s->moved) {
			memcpy(designator, d, 4u + d[3]);
			designator[0] &= 0x0f;
			designator[1] &= 0x3f;
			return;
		}
	die("INQUIRY", "the LUN has no NAA name");
}

static uint64_t lun_bytes(struct connection *c)
{
	const struct slot *s = ask(c, c->slots, READ_CAPACITY_16, CAPACITY_BYTES);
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
		for (int j = slot_count() - 1; j >= 0 && !over(&c->share, now); j--) /* the neighbors first */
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

static void take_option(const char *text)
{
	const struct { const char *prefix; uint64_t *value; } known[] = {
		{"reads=", &options.reads}, {"stride=", &load.stride}, {"count=", &load.count}, {"skew=", &options.skew},
		{"fua=", &options.fua}, {"sync=", &options.sync}, {"digests=", &options.digests},
		{"neighbors=", &options.neighbors},
	};
	for (size_t i = 0; i < sizeof(known) / sizeof(*known); i++)
		if (strncmp(text, known[i].prefix, strlen(known[i].prefix)) == 0) {
			*known[i].value = strtoull(text + strlen(known[i].prefix), NULL, 10);
			return;
		}
	die(text, "no such option");
}

int main(int argc, char **argv)
{
	while (argc > 8 && strchr(argv[argc - 1], '=') != NULL)
		take_option(argv[--argc]);
	if (argc != 8 && argc != 9 && argc != 11) {
		fprintf(stderr, "usage: batch URL read|write|check|unmap|zero|copy random|sequential|once BLOCK_BYTES "
				"QUEUE_DEPTH CONNECTIONS SECONDS [LUNS [OFFSET SIZE]] [OPTION=NUMBER]...\n");
		return 2;
	}
	parse(argc, argv);
	checking = strcmp(argv[2], "check") == 0;
	if (strcmp(argv[2], "unmap") == 0)
		other_operation = UNMAP;
	else if (strcmp(argv[2], "zero") == 0)
		other_operation = WRITE_SAME_16;
	else if (strcmp(argv[2], "copy") == 0)
		other_operation = EXTENDED_COPY;
	if (load.hold || slot_count() > 1 << SLOT_BITS || (checking && (load.random || load.seconds > 0)) ||
	    load.stride % load.block != 0 || (load.stride > 0 && load.random) || options.skew % SECTOR != 0)
		die("arguments", "out of range");
	for (int i = 0; i < load.connections; i++)
		connect_to(&conns[i], argv[1], i);
	if (other_operation == EXTENDED_COPY)
		find_designator(&conns[0]);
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
