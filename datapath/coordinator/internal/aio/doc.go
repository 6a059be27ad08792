// Package aio makes many reads or writes of a file at once with the kernel's native AIO, and lends the buffers for
// them. First writes and the saves of chains use it.
package aio
