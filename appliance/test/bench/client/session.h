/*
 * An iSCSI session of one connection (RFC 7143), without authentication or recovery. PDUs
 * are queued, and one sendmsg takes all of them. Whatever the target does wrong ends the program,
 * except that its digests are not verified.
 */
#include <arpa/inet.h>
#include <endian.h>
#include <errno.h>
#include <limits.h>
#include <netinet/tcp.h>
#include <sys/socket.h>
#include <unistd.h>

enum {
	HEADER = 48,
	DIGEST = 4,
	MAX_SEGMENT = 256 << 10, /* offered for segments and first bursts, as by libiscsi */
	MAX_BURST = 16776192,    /* as offered by Linux */
	MAX_TEXT = 8192,
	MAX_LOGIN_STEPS = 8,
	MAX_PINGS = 16, /* answers that wait to be sent */

	OP_NOP_OUT = 0x00,
	OP_COMMAND = 0x01,
	OP_LOGIN = 0x03,
	OP_DATA_OUT = 0x05,
	OP_LOGOUT = 0x06,
	OP_NOP_IN = 0x20,
	OP_RESPONSE = 0x21,
	OP_LOGIN_RESPONSE = 0x23,
	OP_DATA_IN = 0x25,
	OP_LOGOUT_RESPONSE = 0x26,
	OP_R2T = 0x31,
	IMMEDIATE = 0x40,
	FINAL = 0x80,
	TO_FULL_FEATURE = 0x87, /* transit from the operational stage */

	/* Offsets in a header. */
	AT_LENGTH = 4,
	AT_LUN = 8,
	AT_TASK = 16,
	AT_TRANSFER = 20,
	AT_SN = 24,       /* CmdSN or StatSN */
	AT_EXPECTED = 28, /* ExpStatSN or ExpCmdSN */
	AT_MAX_CMD_SN = 32,
	AT_CDB = 32,
	AT_DATA_SN = 36,
	AT_OFFSET = 40,
	AT_DESIRED = 44
};

#define NO_TAG 0xffffffffu

struct pdu {
	uint8_t header[HEADER + DIGEST], data_digest[DIGEST];
	const void *data;
};

struct session {
	int sock;
	uint8_t lun;
	uint32_t cmd_sn, max_cmd_sn, exp_stat_sn;
	bool immediate_data, initial_r2t;
	uint32_t segment, first_burst, max_burst; /* the target's limits */
	int agreed_digests;                       /* of header and data */
	uint32_t digest;                          /* bytes of each: 0 or DIGEST */

	struct pdu *queue; /* a ring */
	size_t capacity, head, tail;
	size_t sent;     /* bytes of the PDU at head */
	size_t digested; /* the PDUs before it have their digests */
};

static uint32_t get32(const uint8_t *p)
{
	uint32_t v;
	memcpy(&v, p, sizeof(v));
	return be32toh(v);
}

static void put32(uint8_t *p, uint32_t v)
{
	v = htobe32(v);
	memcpy(p, &v, sizeof(v));
}

static uint32_t least(uint32_t a, uint32_t b) { return a < b ? a : b; }
static uint32_t data_length(const uint8_t *h) { return get32(h + AT_LENGTH) & 0xffffff; }
static uint32_t padded(uint32_t length) { return (length + 3) & ~3u; }
static bool window_open(const struct session *s) { return (int32_t)(s->max_cmd_sn - s->cmd_sn) >= 0; }
static bool has_output(const struct session *s) { return s->head != s->tail; }

static uint32_t header_bytes(const struct session *s) { return HEADER + s->digest; }

static uint32_t pdu_bytes(const struct session *s, const uint8_t *h)
{
	return header_bytes(s) + (data_length(h) > 0 ? padded(data_length(h)) + s->digest : 0);
}

/* put_digest stores the CRC32C of data whose length is a multiple of four. */
#ifdef __x86_64__
__attribute__((target("sse4.2")))
#endif
static void put_digest(uint8_t *to, const uint8_t *data, uint32_t length)
{
	uint32_t crc = ~0u, at = 0;
#ifdef __x86_64__
	for (uint64_t word; at + 8 <= length; at += 8) {
		memcpy(&word, data + at, 8);
		crc = (uint32_t)__builtin_ia32_crc32di(crc, word);
	}
#endif
	for (; at < length; at++) {
		crc ^= data[at];
		for (int bit = 0; bit < 8; bit++)
			crc = crc >> 1 ^ (crc & 1 ? 0x82f63b78u : 0);
	}
	crc = htole32(~crc);
	memcpy(to, &crc, DIGEST);
}

/* enqueue returns the header of a new PDU. Its data must stay as it is until it is sent. */
static uint8_t *enqueue(struct session *s, uint8_t opcode, uint8_t flags, uint32_t task, const void *data,
			uint32_t length)
{
	if (s->tail - s->head == s->capacity)
		die("target", "asks for more PDUs than it reads");
	struct pdu *p = &s->queue[s->tail++ % s->capacity];
	*p = (struct pdu){.header = {opcode, flags}, .data = data};
	put32(p->header + AT_LENGTH, length);
	put32(p->header + AT_TASK, task);
	put32(p->header + AT_EXPECTED, s->exp_stat_sn);
	return p->header;
}

/* flush sends as much of the queue as the socket takes. */
static void flush(struct session *s)
{
	static const uint8_t zeros[3];
	static struct iovec parts[IOV_MAX];
	struct msghdr m = {.msg_iov = parts};
	for (size_t i = s->head; i != s->tail && m.msg_iovlen + 4 <= IOV_MAX; i++) {
		struct pdu *p = &s->queue[i % s->capacity];
		uint32_t length = data_length(p->header);
		if (s->digest > 0 && i >= s->digested) {
			put_digest(p->header + HEADER, p->header, HEADER);
			put_digest(p->data_digest, p->data, length);
			s->digested = i + 1;
		}
		parts[m.msg_iovlen++] = (struct iovec){p->header, header_bytes(s)};
		if (length > 0)
			parts[m.msg_iovlen++] = (struct iovec){(void *)p->data, length};
		if (length != padded(length))
			parts[m.msg_iovlen++] = (struct iovec){(void *)zeros, padded(length) - length};
		if (length > 0 && s->digest > 0)
			parts[m.msg_iovlen++] = (struct iovec){p->data_digest, DIGEST};
	}
	size_t skip = s->sent;
	for (; skip >= m.msg_iov->iov_len; m.msg_iov++, m.msg_iovlen--)
		skip -= m.msg_iov->iov_len;
	*m.msg_iov = (struct iovec){(uint8_t *)m.msg_iov->iov_base + skip, m.msg_iov->iov_len - skip};
	ssize_t n = sendmsg(s->sock, &m, MSG_DONTWAIT | MSG_NOSIGNAL);
	if (n < 0 && errno != EAGAIN)
		die("send", strerror(errno));
	for (s->sent += n > 0 ? (size_t)n : 0; has_output(s); s->head++) {
		size_t whole = pdu_bytes(s, s->queue[s->head % s->capacity].header);
		if (s->sent < whole)
			break;
		s->sent -= whole;
	}
}

/* receive waits for some bytes. It returns 0 if a signal came first. */
static size_t receive(struct session *s, void *to, size_t room)
{
	ssize_t n = recv(s->sock, to, room, 0);
	if (n == 0)
		die("connection", "closed by the target");
	if (n < 0 && errno != EINTR)
		die("receive", errno == EAGAIN ? "no answer for ten seconds" : strerror(errno));
	return n < 0 ? 0 : (size_t)n;
}

/* take_numbers notes the window that a PDU of the target grants, and its StatSN if it has a status. */
static void take_numbers(struct session *s, const uint8_t *h, bool status)
{
	uint32_t max = get32(h + AT_MAX_CMD_SN);
	if ((int32_t)(max - get32(h + AT_EXPECTED)) >= -1 && (int32_t)(max - s->max_cmd_sn) > 0)
		s->max_cmd_sn = max;
	if (status)
		s->exp_stat_sn = get32(h + AT_SN) + 1;
}

/* take_key applies an answer to log_in's offer. The offer leaves each choice to the target. */
static void take_key(struct session *s, const char *pair)
{
	char word[8];
	sscanf(pair, "MaxRecvDataSegmentLength=%" SCNu32, &s->segment);
	sscanf(pair, "FirstBurstLength=%" SCNu32, &s->first_burst);
	sscanf(pair, "MaxBurstLength=%" SCNu32, &s->max_burst);
	if (sscanf(pair, "ImmediateData=%7s", word) == 1)
		s->immediate_data = strcmp(word, "Yes") == 0;
	if (sscanf(pair, "InitialR2T=%7s", word) == 1)
		s->initial_r2t = strcmp(word, "No") != 0;
	s->agreed_digests += strstr(pair, "Digest=CRC32C") != NULL;
}

static void receive_all(struct session *s, void *to, size_t length)
{
	for (size_t have = 0; have < length;)
		have += receive(s, (uint8_t *)to + have, length - have);
}

/* login_step sends one login request, and reports whether the answer ends the login. */
static bool login_step(struct session *s, int number, const char *text, uint32_t length)
{
	uint8_t *h = enqueue(s, IMMEDIATE | OP_LOGIN, TO_FULL_FEATURE, 0, text, length), answer[HEADER];
	char keys[MAX_TEXT + 1] = {0};
	h[AT_LUN] = 0x80; /* a random ISID */
	put32(h + AT_LUN + 1, (uint32_t)getpid() << 10 | (uint32_t)number);
	put32(h + AT_SN, s->cmd_sn);
	while (has_output(s))
		flush(s);
	receive_all(s, answer, HEADER);
	if (answer[0] != OP_LOGIN_RESPONSE || answer[36] != 0 || data_length(answer) > MAX_TEXT)
		die("login", "refused");
	receive_all(s, keys, padded(data_length(answer)));
	for (const char *pair = keys; pair < keys + data_length(answer); pair += strlen(pair) + 1)
		take_key(s, pair);
	take_numbers(s, answer, true);
	return answer[1] == TO_FULL_FEATURE;
}

static void log_in(struct session *s, int number, const char *target, bool digests)
{
	const char *digest = digests ? "CRC32C" : "None";
	char text[MAX_TEXT];
	int length = snprintf(text, sizeof(text),
			      "InitiatorName=iqn.2026-01.lunar.test:client-%d TargetName=%s SessionType=Normal "
			      "HeaderDigest=%s DataDigest=%s InitialR2T=No ImmediateData=Yes MaxBurstLength=%d "
			      "FirstBurstLength=%d MaxRecvDataSegmentLength=%d DefaultTime2Wait=2 DefaultTime2Retain=0 "
			      "MaxOutstandingR2T=1 ErrorRecoveryLevel=0 MaxConnections=1 DataPDUInOrder=Yes "
			      "DataSequenceInOrder=Yes ", number, target, digest, digest, MAX_BURST, MAX_SEGMENT,
			      MAX_SEGMENT);
	for (int i = 0; i < length; i++)
		text[i] = text[i] == ' ' ? 0 : text[i];
	for (int step = 0; !login_step(s, number, text, step == 0 ? (uint32_t)length : 0); step++)
		if (step == MAX_LOGIN_STEPS)
			die("login", "does not end");
	if (s->segment < SECTOR || s->first_burst < SECTOR || s->max_burst < SECTOR)
		die("login", "a length below 512 bytes");
	if (s->agreed_digests != (digests ? 2 : 0))
		die("login", "the target wants other digests");
	s->digest = digests ? DIGEST : 0;
	s->first_burst = least(s->first_burst, least(s->max_burst, MAX_SEGMENT));
}

/* open_session logs in at iscsi://ADDRESS:PORT/TARGET/LUN. Its queue holds so many PDUs of commands. */
static struct session open_session(const char *url, int number, size_t pdus, bool digests)
{
	struct session s = {
		.cmd_sn = 1, .capacity = pdus + MAX_PINGS,
		/* The defaults of RFC 7143, section 13. */
		.immediate_data = true, .initial_r2t = true, .segment = 8192, .first_burst = 65536, .max_burst = 262144,
	};
	struct sockaddr_in to = {.sin_family = AF_INET};
	struct timeval idle = {IDLE_MS / 1000, 0};
	char address[16], target[224];
	int on = 1;
	if (sscanf(url, "iscsi://%15[0-9.]:%hu/%223[^/ ]/%hhu", address, &to.sin_port, target, &s.lun) != 4 ||
	    inet_pton(AF_INET, address, &to.sin_addr) != 1)
		die("URL", "not iscsi://ADDRESS:PORT/TARGET/LUN");
	to.sin_port = htons(to.sin_port);
	if ((s.queue = calloc(s.capacity, sizeof(*s.queue))) == NULL)
		die("queue", "out of memory");
	if ((s.sock = socket(AF_INET, SOCK_STREAM, 0)) < 0 ||
	    setsockopt(s.sock, IPPROTO_TCP, TCP_NODELAY, &on, sizeof(on)) != 0 ||
	    setsockopt(s.sock, SOL_SOCKET, SO_RCVTIMEO, &idle, sizeof(idle)) != 0 ||
	    connect(s.sock, (struct sockaddr *)&to, sizeof(to)) != 0)
		die("connect", strerror(errno));
	log_in(&s, number, target, digests);
	return s;
}
