package driver

import (
	"context"
	"fmt"
	"time"

	"lunar/appliance/api"
	"lunar/internal/values"
)

// The keys by which a storage class limits each of its volumes.
const (
	iopsParameter      = "iops"
	bandwidthParameter = "bandwidth"
	burstParameter     = "burst"
)

// classLimit returns the limit in a storage class's parameters, or the zero value.
func classLimit(parameters map[string]string) (limit api.IOLimit, err error) {
	for key, text := range parameters {
		switch key {
		case iopsParameter:
			limit.IOPS, err = values.ParseNumber(text)
		case bandwidthParameter:
			limit.Bandwidth, err = api.ParseBandwidth(text)
		case burstParameter:
			var burst time.Duration
			burst, err = values.ParseDuration(text)
			limit.BurstNS = int64(burst)
		}
		if err != nil {
			return limit, invalid(`the parameter %s is %.64q: write it as in iops: "500", bandwidth: 100Mi, burst: 10s`,
				key, text)
		}
	}
	if err := limit.Check(); err != nil {
		return limit, invalid("the parameters of the class: %v", err)
	}
	return limit, nil
}

// limitFolder returns the folder for the volumes with a limit, with a slash at its end, or "" for no limit.
// A pool has room for the limits of few images, but that of a folder covers any number. Repeated calls find
// their volumes by this name, so it must never change.
func limitFolder(limit api.IOLimit) string {
	if limit == (api.IOLimit{}) {
		return ""
	}
	name := "limit"
	if limit.IOPS != 0 {
		name += fmt.Sprintf("-%diops", limit.IOPS)
	}
	if mib := limit.Bandwidth >> 20; limit.Bandwidth != mib<<20 {
		name += fmt.Sprintf("-%dB", limit.Bandwidth)
	} else if mib != 0 {
		name += fmt.Sprintf("-%dMiB", mib)
	}
	if burst := time.Duration(limit.BurstNS); burst%time.Second != 0 {
		name += fmt.Sprintf("-%dns", limit.BurstNS)
	} else if burst != 0 {
		name += fmt.Sprintf("-%ds", burst/time.Second)
	}
	return name + "/"
}

// ensureLimit gives a folder its limit, before a volume is made in it. What an administrator has set there stays.
func ensureLimit(ctx context.Context, client *api.Client, folder string, limit api.IOLimit) error {
	if limit == (api.IOLimit{}) {
		return nil
	}
	has, err := client.ImageLimit(ctx, folder)
	if err == nil && (has.From != "" || !has.Exempt && has.IOLimit == api.IOLimit{}) {
		_, err = client.SetImageLimit(ctx, folder, api.SetImageLimit{IOLimit: limit})
	}
	return err
}
