package main

import (
	"github.com/spf13/pflag"

	"lunar/appliance/api"
)

// bandwidthValue is a flag in bytes per second.
type bandwidthValue struct{ bytes *int64 }

func (bandwidthValue) Type() string { return "string" }

func (v bandwidthValue) String() string { return bandwidthCell(*v.bytes) }

func (v bandwidthValue) Set(text string) (err error) {
	*v.bytes, err = api.ParseBandwidth(text)
	return err
}

// addBandwidthFlag adds --bandwidth. what says what it bounds, such as "read from the volume".
func addBandwidthFlag(f *pflag.FlagSet, bytesPerSecond *int64, what string) {
	f.Var(bandwidthValue{bytesPerSecond}, "bandwidth",
		"maximum bytes per second "+what+", such as 100MiB or 800Mbit; 0: no limit")
}

// bandwidthCell returns bytes per second for people, or "" for 0.
func bandwidthCell(bytesPerSecond int64) string {
	if bytesPerSecond == 0 {
		return ""
	}
	return api.FormatSize(bytesPerSecond) + "/s"
}
