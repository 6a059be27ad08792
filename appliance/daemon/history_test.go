package daemon

import (
	"fmt"
	"math"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/config"
	"lunar/appliance/service/alerts/alerttest"
	"lunar/appliance/service/stats"
	"lunar/appliance/service/stats/timeseries"
	"lunar/internal/eventually"
	"lunar/internal/limittest"
)

// One node serves a write and another node a read. After their restarts, the third node reports both.
func TestHistoryOfACluster(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 3)
	defer c.stop()
	c.exportImage(t)
	c.awaitServed(t)
	for i, command := range []string{"write 0 64k", "read 0 16k"} {
		must(t, qemuIO(t, c.all[i].portal(), "", command))
		c.all[i].restart()
	}
	names := map[api.HistoryKind]string{
		api.HistoryImage: "Volume1/", api.HistoryVolume: "Volume1", api.HistoryHost: "iqn.",
	}
	for kind, name := range names {
		eventually.NoError(t, "the merged history", func() error {
			h, err := c.all[2].client.IOHistory(t.Context(), api.IOHistoryQuery{Kind: kind})
			must(t, err)
			if len(h.Objects) != 1 || len(h.Silent) > 0 {
				return fmt.Errorf("%+v", h)
			}
			o := h.Objects[0]
			ratio := math.Round(float64(o.WriteBytes / o.ReadBytes))
			if !strings.HasPrefix(o.Name, name) || ratio != 4 || o.Latency <= 0 {
				t.Errorf("%s: %+v", kind, o)
			}
			return nil
		})
	}
	c.all[0].stop()
	h, err := c.all[2].client.IOHistory(t.Context(), api.IOHistoryQuery{})
	if err != nil || !slices.Equal(h.Silent, []string{"n1"}) {
		t.Errorf("%+v, %v", h, err)
	}
}

func TestForecastAndSilences(t *testing.T) {
	const key = "volume/Volume1/forecast"
	ctx := t.Context()
	b := newTestNode(t)
	b.config.Alerts.Delay = config.Duration(time.Second)
	v, err := b.start().AddVolume(ctx, api.AddVolume{Device: b.disk(), Format: "xfs"})
	must(t, err)
	b.stop()
	past := timeseries.Open(filepath.Join(b.config.StateDir, stats.HistoryFolder))
	for h := range int64(80) { // the free space lasts 19.5 days
		usage := map[string]timeseries.Usage{v.WWID: {Used: h * v.Free / 468, Size: v.Size}}
		must(t, past.AddUsage(time.Now().Add(time.Duration(h-80)*time.Hour), usage))
	}
	client := b.start()
	eventually.True(t, "the forecast", func() bool {
		all, err := client.CapacityHistory(ctx, "Volume1")
		return err == nil && all[0].FullInDays == 20 && len(all[0].Samples) >= 80
	})
	_, err = client.SilenceAlert(ctx, api.SilenceAlert{Problem: key})
	apitest.WantRefusal(t, err, api.NotFound)
	_, err = client.CreateImage(ctx, api.CreateImage{Image: "Volume1/a", Size: v.Free >> 21 << 20, Thick: true})
	must(t, err)
	if p := b.awaitKind(key, "volume-filling"); !strings.Contains(p.Text, "full in 10 days") {
		t.Errorf("%+v", p)
	}
	_, err = client.SilenceAlert(ctx, api.SilenceAlert{Problem: key, Comment: "seen"})
	must(t, err)
	if s, err := client.Status(ctx); err != nil || s.Silenced[key].Comment != "seen" || s.Health == api.HealthOK {
		t.Errorf("%+v, %v", s, err)
	}
	must(t, client.DeleteImage(ctx, "Volume1/a", true))
	eventually.True(t, "the acknowledgement ends with its problem", func() bool {
		all, err := client.Silences(ctx)
		return err == nil && len(all) == 0
	})
}

func TestMuteDelaysAnAlert(t *testing.T) {
	b := newTestNode(t)
	b.config.Alerts.Delay = config.Duration(time.Second)
	client := b.start()
	mute, err := client.SilenceAlert(t.Context(),
		api.SilenceAlert{Problem: "schedule-failed", Duration: 3 * time.Second})
	must(t, err)
	must(t, b.daemon.db.AlertStore().Raise(t.Context(),
		records.RaisedAlert{Key: "schedule/a", Kind: "schedule-failed", Health: "warning"}))
	hook := alerttest.Webhook(t, "127.0.0.1", nil)
	_, err = client.SetAlertChannel(t.Context(), "chat", hook.Settings)
	must(t, err)
	eventually.True(t, "the alert", func() bool { return strings.Contains(fmt.Sprint(hook.Bodies()), "schedule/a") })
	if time.Now().Before(mute.Until) {
		t.Error("the alert was sent during the mute")
	}
}

func TestLimitsOfSilences(t *testing.T) {
	client := newTestNode(t).start()
	mute := func(problem string, d time.Duration, comment int) error {
		r := api.SilenceAlert{Problem: problem, Duration: d, Comment: strings.Repeat("x", comment)}
		_, err := client.SilenceAlert(t.Context(), r)
		return err
	}
	apitest.WantRefusal(t, mute("node-dwon", time.Hour, 0), api.Invalid, "neither")
	limittest.Max(t, api.MaxMute, "90 days", func(d time.Duration) error { return mute("schedule/0", d, 0) })
	limittest.Max(t, 1024, "1024 bytes", func(n int) error { return mute("schedule/0", time.Hour, n) })
	limittest.Fill(t, records.MaxSilences, "at most 256", func(i int) error {
		return mute(fmt.Sprint("schedule/", i), time.Hour, 0)
	})
}

func TestFinishedJobsAreListed(t *testing.T) {
	b := newTestNode(t)
	_, err := b.start().AddVolume(t.Context(), api.AddVolume{Device: b.disk(), Format: "xfs"})
	must(t, err)
	_, refusal := b.client.CreateImage(t.Context(), api.CreateImage{Image: "Volume1/a", Size: 1 << 40, Thick: true})
	jobs, err := b.restart().AllJobs(t.Context())
	must(t, err)
	if len(jobs) != 2 || jobs[0].State != api.JobDone || jobs[1].State != api.JobFailed || jobs[1].Failure == "" {
		t.Errorf("%+v after %v", jobs, refusal)
	}
}
