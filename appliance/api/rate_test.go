package api

import (
	"math"
	"strings"
	"testing"
)

func TestParseBandwidth(t *testing.T) {
	for want, texts := range map[int64]string{
		100 << 20:  "100MiB,100MiB/s,100M,100m/s,100Mi,100mib/s,100Mib,100 MiB /s,800Mibit,104857600b/s,104857600",
		12_500_000: "100Mbit,100mbit,100 MBit/s,100Mb/s,100Mbps,0.1Gbit/s,100 Mbits/sec,12.5MB/s,12.5MBps,100000000bps",
		1:          "1bit,0.1",
		0:          "0,no limit,Unlimited",
	} {
		for text := range strings.SplitSeq(texts, ",") {
			if got, err := ParseBandwidth(text); got != want || err != nil {
				t.Errorf("%q: %d, %v, want %d", text, got, err, want)
			}
		}
	}
	for text, want := range map[string]string{
		"100mb/s": "100Mbit/s or 100MiB/s", "100mbps": "bits or", "100Mb": "bits or", "100MBPS": "bits or",
		"100MB": "write 100MiB", "": "not a rate", "-1": "not a rate", "1M/h": "not a rate", "8E": "too large",
	} {
		if got, err := ParseBandwidth(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %d, %v, want %q", text, got, err, want)
		}
	}
}

func FuzzBandwidth(f *testing.F) {
	f.Add("100Mb/s")
	f.Add("1.1 Gib")
	f.Fuzz(func(t *testing.T, text string) {
		rate, err := ParseBandwidth(text)
		size, sizeErr := ParseSize(text)
		if rate < 0 || sizeErr == nil && (err != nil || rate > size || size-rate >= 4096) {
			t.Errorf("%q is the size %d, and the rate %d, %v", text, size, rate, err)
		}
	})
}

func FuzzPrintedSizes(f *testing.F) {
	for _, n := range []uint64{0, 1023, 1127, 1<<20 - 1, 123456789, 12_500_000, 1<<40 + 1<<37} {
		f.Add(n)
	}
	f.Fuzz(func(t *testing.T, random uint64) {
		n := int64(random % (7 << 60))
		for _, text := range []string{FormatSize(n), RoundSize(n)} {
			size, err := ParseSize(text)
			rate, rateErr := ParseBandwidth(text + "/s")
			worst := max(math.Abs(float64(size-n)), math.Abs(float64(rate-n)))
			if err != nil || rateErr != nil || worst > 0.06*float64(n) {
				t.Errorf("%d prints as %s: %d, %v; %d, %v", n, text, size, err, rate, rateErr)
			}
		}
	})
}
