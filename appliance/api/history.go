package api

import (
	"cmp"
	"context"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"
)

// HistorySpan is how far back the history of I/O and capacity reaches.
const HistorySpan = 30 * 24 * time.Hour

// HistoryKind is a kind of object whose I/O is recorded.
type HistoryKind string

// The values of HistoryKind.
const (
	HistoryImage  HistoryKind = "image"
	HistoryVolume HistoryKind = "volume"
	HistoryHost   HistoryKind = "host" // an initiator
)

// IOHistoryQuery selects a part of the I/O history. Zero values stand for the defaults.
type IOHistoryQuery struct {
	Kind  HistoryKind   // default HistoryImage
	Name  string        // one object of the kind; default: all
	Span  time.Duration // default 24 hours
	Until time.Time     // default now
	Order TopOrder      // default: by IOTotal.WaitShare
	Limit int           // maximum number of objects; default DefaultTopLimit
}

// IOMeans describes the reads and writes of a period. Rates are means per second.
type IOMeans struct {
	ReadIOPS    float32       `json:"readIOPS"`
	WriteIOPS   float32       `json:"writeIOPS"`
	ReadBytes   float32       `json:"readBytes"`
	WriteBytes  float32       `json:"writeBytes"`
	Latency     time.Duration `json:"latencyNs"`     // mean
	PeakLatency time.Duration `json:"peakLatencyNs"` // mean of the worst minute on any node

	// CachedIOPS counts the reads that the read caches have served, including those in /ClusterStorage. It is recorded
	// only for volumes, and for the sum of all I/O.
	CachedIOPS float32 `json:"cachedIOPS,omitempty"`
}

// IOSample is one step of an IOHistory.
type IOSample struct {
	Start time.Time `json:"start"`
	IOMeans
}

// IOTotal is the I/O of one object during the whole period.
type IOTotal struct {
	Name string `json:"name"`
	Host string `json:"host,omitempty"` // the defined host to which an initiator belongs
	IOMeans
	WaitShare float32 `json:"waitShare"` // its part of the time that all reads and writes took, from 0 to 1
}

// IOHistory is the recorded I/O of all nodes.
type IOHistory struct {
	From    time.Time     `json:"from"` // rounded down to a step
	Until   time.Time     `json:"until"`
	Step    time.Duration `json:"stepNs"`
	Samples []IOSample    `json:"samples"`          // oldest first, with gaps where no node recorded
	Objects []IOTotal     `json:"objects"`          // sorted, and cut at the limit
	Active  int           `json:"active"`           // objects with I/O, before the limit
	Silent  []string      `json:"silent,omitempty"` // nodes whose part is missing
	Notes   []string      `json:"notes,omitempty"`  // other reasons for missing data
}

// CapacitySample is the usage of a volume at one time.
type CapacitySample struct {
	Time time.Time `json:"time"`
	Used int64     `json:"used"` // bytes
	Size int64     `json:"size"` // bytes
}

// CapacityHistory is the usage of a volume and its forecast.
type CapacityHistory struct {
	Volume string `json:"volume"`
	Size   int64  `json:"size"` // bytes; 0 while the volume is unavailable
	Free   int64  `json:"free"` // bytes
	// GrowthPerDay is the median of the last week, in bytes. It is absent until three days are recorded.
	GrowthPerDay *int64 `json:"growthPerDay,omitempty"`
	// FullInDays is rounded up. It is absent unless the usage grows.
	FullInDays int64            `json:"fullInDays,omitempty"`
	Samples    []CapacitySample `json:"samples,omitempty"` // hourly; only if the request names the volume
}

// IOHistory returns the recorded I/O of images, volumes or hosts.
func (c *monitorClient) IOHistory(ctx context.Context, q IOHistoryQuery) (IOHistory, error) {
	v := url.Values{}
	for name, value := range map[string]string{"kind": string(q.Kind), "name": q.Name, "order": string(q.Order)} {
		if value != "" {
			v.Set(name, value)
		}
	}
	if q.Span != 0 {
		v.Set("span", q.Span.String())
	}
	if !q.Until.IsZero() {
		v.Set("until", q.Until.UTC().Format(time.RFC3339))
	}
	if q.Limit != 0 {
		v.Set("limit", strconv.Itoa(q.Limit))
	}
	return call[IOHistory](ctx, &c.requestSender, http.MethodGet, "/v1/history/io?"+v.Encode(), nil)
}

// CapacityHistory returns the capacity forecasts of all volumes, or the forecast and the samples of one volume.
func (c *monitorClient) CapacityHistory(ctx context.Context, volume string) ([]CapacityHistory, error) {
	path := "/v1/history/capacity?volume=" + url.QueryEscape(volume)
	return call[[]CapacityHistory](ctx, &c.requestSender, http.MethodGet, path, nil)
}

// ParseIOHistoryQuery decodes and checks query parameters. It sets every default except Until.
func ParseIOHistoryQuery(v url.Values) (q IOHistoryQuery, err error) {
	f := queryParser{values: v}
	q = IOHistoryQuery{
		Kind: cmp.Or(HistoryKind(v.Get("kind")), HistoryImage), Name: v.Get("name"), Order: TopOrder(v.Get("order")),
		Span: cmp.Or(f.duration("span"), 24*time.Hour), Limit: cmp.Or(f.number("limit"), DefaultTopLimit),
	}
	if text := v.Get("until"); text != "" {
		if q.Until, err = time.Parse(time.RFC3339, text); err != nil || q.Until.Unix() < 0 {
			f.reject("until", text, "a time such as 2026-01-02T03:04:05Z")
		}
	}
	switch {
	case f.err != nil:
		return q, f.err
	case !slices.Contains([]HistoryKind{HistoryImage, HistoryVolume, HistoryHost}, q.Kind):
		return q, Errorf(Invalid, "there is no history by %q", q.Kind).WithHint("use image, volume or host")
	case q.Span < time.Minute || q.Span > HistorySpan:
		return q, Errorf(Invalid, "the period must be between 1 minute and 30 days, not %v", q.Span)
	}
	return q, (&TopQuery{Limit: q.Limit, Order: q.Order}).Fill()
}
