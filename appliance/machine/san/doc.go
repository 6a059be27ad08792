// Package san connects a machine to its storage arrays, through open-iscsi, multipathd and nvme-cli.
//
// Two processes share the work, and take turns by a file lock. The machine agent changes the stored connections, and
// lunar-san.service restores missing sessions, at boot and later. Sessions live in the kernel, so either process may
// restart at any time.
//
// A change first asks the array, then logs in, then stores the connection, and only then ends the sessions that are no
// longer wanted. A failure or a power cut therefore leaves either the old connection or the new one.
//
// Each session is marked with its connection before it is created. Sessions without a mark belong to the host, and are
// only listed. The exception is an appliance with the setting san, where they form the connection "boot".
package san
