/*
 * client: loads one iSCSI LUN asynchronously through libiscsi and prints what it saw as JSON.
 *
 *   client URL[,URL...] read|write|hold random|sequential|once BLOCK_BYTES QUEUE_DEPTH
 *          CONNECTIONS SECONDS [LUNS [OFFSET SIZE [RATE]]]
 *
 * One thread keeps QUEUE_DEPTH commands in flight on each connection for SECONDS. With SECONDS 0,
 * each connection covers its share of the LUN once, which fills it. "sequential" walks each share
 * in order. "once" walks it randomly, uses no block twice, and fails when none is left. OFFSET and
 * SIZE, in bytes, limit the part of the LUN that is used. With RATE, that many commands are due in
 * each second, evenly spaced, and QUEUE_DEPTH is only a limit.
 *
 * LUNS is the number of equally sized LUNs, starting at that of each URL. A single connection picks
 * one at random per command; several connections are assigned LUNs and URLs in turn. "hold" prints
 * "ready" once all connections are logged in, and answers pings for SECONDS.
 *
 * Latency runs from submission to callback, and is kept in a histogram with a resolution of 1.6 %.
 * SIGINT ends a timed run early, with its report. Any error ends the run with status 1.
 */
#define _GNU_SOURCE /* ppoll */
#include <errno.h>
#include <poll.h>

#include <iscsi/iscsi.h>
#include <iscsi/scsi-lowlevel.h>

#include "load.h"

struct connection {
	struct iscsi_context *iscsi;
	int lun;
	struct share share;
	int under_way;
};

struct slot { /* one command under way */
	struct connection *conn;
	uint64_t submitted;
	unsigned char *data;
	struct slot *next; /* in the queue of idle slots */
};

static int next_lun(struct connection *c)
{
	return load.connections == 1 ? c->lun + (int)(chance(&c->share) % (unsigned)load.luns) : c->lun;
}

static void submit(struct slot *s, uint64_t now);

static struct slot *idle, *last_idle;
static uint64_t due; /* of the next command */

/* reuse submits a slot's next command, or with a rate queues the slot for submit_due. */
static void reuse(struct slot *s, uint64_t now)
{
	if (load.gap == 0) {
		submit(s, now);
		return;
	}
	s->next = NULL;
	*(idle == NULL ? &idle : &last_idle->next) = s;
	last_idle = s;
}

/* submit_due returns the nanoseconds until it can submit again, or 0 if no slot waits. */
static uint64_t submit_due(void)
{
	if (idle == NULL)
		return 0;
	uint64_t now = now_ns();
	if (now >= stop_at)
		idle = NULL;
	for (; idle != NULL && due <= now; idle = idle->next, due += load.gap)
		submit(idle, now);
	return idle == NULL ? 0 : due - now;
}

static void done(struct iscsi_context *iscsi, int status, void *command, void *private_data)
{
	struct slot *s = private_data;
	uint64_t now = now_ns();
	if (status != SCSI_STATUS_GOOD)
		die("command", iscsi_get_error(iscsi));
	scsi_free_scsi_task(command);
	s->conn->under_way--;
	record(s->submitted, now);
	if (!over(&s->conn->share, now))
		reuse(s, now);
}

static void submit(struct slot *s, uint64_t now)
{
	struct connection *c = s->conn;
	uint64_t lba = next_block(&c->share) * (load.block / SECTOR);
	int lun = next_lun(c);
	struct scsi_task *task;
	s->submitted = now;
	if (load.write) {
		memcpy(s->data, &lba, sizeof(lba)); /* no two blocks alike */
		task = iscsi_write16_task(c->iscsi, lun, lba, s->data, load.block, SECTOR,
					  0, 0, 0, 0, 0, done, s);
	} else {
		task = iscsi_read16_task(c->iscsi, lun, lba, load.block, SECTOR,
					 0, 0, 0, 0, 0, done, s);
		if (task != NULL)
			scsi_task_add_data_in_buffer(task, (int)load.block, s->data);
	}
	if (task == NULL)
		die("submit", iscsi_get_error(c->iscsi));
	c->under_way++;
}

static uint64_t lun_bytes(struct connection *c)
{
	struct scsi_task *task = iscsi_readcapacity16_sync(c->iscsi, c->lun);
	if (task == NULL || task->status != SCSI_STATUS_GOOD)
		die("READ CAPACITY(16)", iscsi_get_error(c->iscsi));
	struct scsi_readcapacity16 *capacity = scsi_datain_unmarshall(task);
	if (capacity == NULL)
		die("READ CAPACITY(16)", "answer cannot be read");
	uint64_t bytes = (capacity->returned_lba + 1) * capacity->block_length;
	scsi_free_scsi_task(task);
	return bytes;
}

/* nth_url copies the URL that a connection takes. */
static void nth_url(char *to, size_t size, const char *urls, int number)
{
	int count = 1;
	for (const char *p = urls; *p != 0; p++)
		count += *p == ',';
	for (int i = number % count; i > 0; i--)
		urls = strchr(urls, ',') + 1;
	snprintf(to, size, "%.*s", (int)strcspn(urls, ","), urls);
}

static void connect_to(struct connection *c, const char *urls, int number)
{
	char name[64], url[512];
	nth_url(url, sizeof(url), urls, number);
	snprintf(name, sizeof(name), "iqn.2026-01.lunar.test:client-%d", number);
	c->iscsi = iscsi_create_context(name);
	if (c->iscsi == NULL)
		die("context", "out of memory");
	struct iscsi_url *parsed = iscsi_parse_full_url(c->iscsi, url);
	if (parsed == NULL)
		die("URL", iscsi_get_error(c->iscsi));
	iscsi_set_targetname(c->iscsi, parsed->target);
	iscsi_set_session_type(c->iscsi, ISCSI_SESSION_NORMAL);
	iscsi_set_header_digest(c->iscsi, ISCSI_HEADER_DIGEST_NONE);
	iscsi_set_noautoreconnect(c->iscsi, 1);
	c->lun = parsed->lun + number % load.luns;
	if (iscsi_full_connect_sync(c->iscsi, parsed->portal, c->lun) != 0)
		die("connect", iscsi_get_error(c->iscsi));
	for (int i = 1; load.connections == 1 && i < load.luns; i++) /* takes the unit attention */
		scsi_free_scsi_task(iscsi_testunitready_sync(c->iscsi, c->lun + i));
	iscsi_destroy_url(parsed);
}

static void start(struct connection *conns)
{
	uint64_t now = now_ns();
	due = now;
	start_clock(now);
	for (int i = 0; i < load.connections * load.depth; i++) {
		struct slot *s = calloc(1, sizeof(*s));
		if (s == NULL)
			die("slot", "out of memory");
		s->data = new_buffer();
		s->conn = &conns[i % load.connections];
		if (!over(&s->conn->share, now))
			reuse(s, now);
	}
}

static int watch(const struct connection *conns, struct pollfd *fds)
{
	int under_way = 0;
	for (int i = 0; i < load.connections; i++) {
		fds[i].fd = iscsi_get_fd(conns[i].iscsi);
		fds[i].events = (short)iscsi_which_events(conns[i].iscsi);
		under_way += conns[i].under_way;
	}
	return under_way;
}

static void run(struct connection *conns)
{
	static struct pollfd fds[MAX_CONNECTIONS];
	for (uint64_t wait = submit_due(); watch(conns, fds) > 0 || wait > 0; wait = submit_due()) {
		struct timespec limit = { wait > 0 ? 0 : IDLE_MS / 1000, (long)wait };
		int ready = ppoll(fds, (nfds_t)load.connections, &limit, NULL);
		if (ready < 0 && errno != EINTR)
			die("poll", strerror(errno));
		if (ready == 0 && wait == 0)
			die("poll", "no answer for ten seconds");
		for (int i = 0; i < load.connections; i++)
			if (fds[i].revents != 0 && iscsi_service(conns[i].iscsi, fds[i].revents) != 0)
				die("connection", iscsi_get_error(conns[i].iscsi));
	}
}

/* hold keeps the sessions until the time is over. */
static void hold(struct connection *conns)
{
	static struct pollfd fds[MAX_CONNECTIONS];
	stop_at = now_ns() + (uint64_t)(load.seconds * 1e9);
	puts("ready");
	fflush(stdout);
	while (now_ns() < stop_at) {
		watch(conns, fds);
		if (poll(fds, (nfds_t)load.connections, 200) < 0 && errno != EINTR)
			die("poll", strerror(errno));
		for (int i = 0; i < load.connections; i++)
			if (fds[i].revents != 0 && iscsi_service(conns[i].iscsi, fds[i].revents) != 0)
				die("connection", iscsi_get_error(conns[i].iscsi));
	}
}

int main(int argc, char **argv)
{
	static struct connection conns[MAX_CONNECTIONS];
	if (argc != 8 && argc != 9 && argc != 11 && argc != 12) {
		fprintf(stderr, "usage: client URL[,URL...] read|write|hold random|sequential|once BLOCK_BYTES "
				"QUEUE_DEPTH CONNECTIONS SECONDS [LUNS [OFFSET SIZE [RATE]]]\n");
		return 2;
	}
	parse(argc, argv);
	for (int i = 0; i < load.connections; i++)
		connect_to(&conns[i], argv[1], i);
	if (load.hold) {
		hold(conns);
		return 0;
	}
	uint64_t bytes = lun_bytes(&conns[0]);
	for (int i = 0; i < load.connections; i++)
		conns[i].share = share_of(bytes, i);
	if (load.seconds > 0)
		signal(SIGINT, interrupt);
	start(conns);
	uint64_t from = now_ns();
	run(conns);
	report(from);
	for (int i = 0; i < load.connections; i++) {
		iscsi_logout_sync(conns[i].iscsi);
		iscsi_destroy_context(conns[i].iscsi);
	}
	return 0;
}
