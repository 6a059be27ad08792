package config

// Trace configures the timing of I/O.
type Trace struct {
	// Times SCSI commands for top, tracing, charts and metrics.
	Commands bool `toml:"commands"`
	// auto (kernel timings of devices and connections where possible) or off.
	BPF string `toml:"bpf"`
}
