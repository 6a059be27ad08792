package web

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/stats"
	"lunar/appliance/service/stats/timeseries"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/bars"
)

const (
	historyImages = 2000
	spikeImage    = 1234
	firstRanked   = "document.querySelector('.io-history tbody a')"
)

func guestName(i int) string { return fmt.Sprintf("Volume1/guest-%04d.img", i) }

// madeUpLoad has I/O on every image, from 100 hosts.
func madeUpLoad(age, length time.Duration) timeseries.Series {
	series := make(timeseries.Series, historyImages)
	for i := range historyImages {
		n := length.Seconds() * float64(1+i%7) * (2 + math.Sin(age.Hours()/4))
		c := timeseries.Counts{n, n / 4, n * 32768, n * 16384, n * 5e5}
		if i == spikeImage && age == 8*time.Hour {
			c[timeseries.Wait] *= 8000
		}
		if i == 0 { // the spike's image must not lead the whole day
			c[timeseries.Wait] *= 300
		}
		series.Add(timeseries.Total, c)
		series.Add(stats.SeriesName(api.HistoryImage, guestName(i)), c)
		series.Add(stats.SeriesName(api.HistoryVolume, "Volume1"), c)
		series.Add(stats.SeriesName(api.HistoryHost, fmt.Sprint("iqn.2026-01.example:<b>host", i%100)), c)
	}
	return series
}

// fillHistory fills every tier of a stopped node's history, and checks the size.
func (s *singleNode) fillHistory(v api.Volume) {
	dir := s.lab.Path("n1-state/" + stats.HistoryFolder)
	labtest.Check(s.t, os.RemoveAll(dir))
	store := timeseries.Open(dir)
	now := time.Now()
	for age := 33 * 24 * time.Hour; age > 0; {
		length := timeseries.StepFor(age * 3 / 4)
		labtest.Check(s.t, store.Add(now.Add(-age), length, madeUpLoad(age, length)))
		if age%time.Hour == 0 {
			usage := timeseries.Usage{Used: max(0, v.Size-v.Free-int64(age.Hours())*v.Free/204), Size: v.Size}
			labtest.Check(s.t, store.AddUsage(now.Add(-age), map[string]timeseries.Usage{v.WWID: usage}))
		}
		age -= length
	}
	files, _ := filepath.Glob(dir + "/*/*")
	var size int64
	for _, path := range files {
		info, err := os.Stat(path)
		labtest.Check(s.t, err)
		size += info.Size()
	}
	s.t.Logf("the history of %d images takes %d MiB", historyImages, size/mib)
	if size > 256*mib {
		s.t.Error("the history is too large")
	}
}

// TestHistory uses 30 days of history of 2,000 images.
func TestHistory(t *testing.T) {
	s := newSingleNode(t)
	client := api.NewClient(s.node.Socket)
	defer client.Close()
	labtest.Check(t, s.node.Script(s.ctx, "volume add "+s.used.Path, "image create Volume1/a --thick --size 500MiB"))
	volumes, err := client.Volumes(s.ctx)
	labtest.Check(t, err)
	labtest.Check(t, s.node.Stop())
	s.fillHistory(volumes[0])
	labtest.Check(t, s.node.Start(s.ctx))
	s.signIn("operator", password)
	s.findSpike()
	s.timeHistory()
	s.clickButtons("Hosts")
	s.awaitText("example:<b>host")
	s.navigate("history?kind=volume&name=Volume1&span=720h")
	s.awaitText("Full in 9 days")
	s.awaitText("100 %")
	s.screenshotVariants("history-volume")
	s.silenceForecast()
	s.checkNoErrors()
}

// findSpike takes three clicks: the page, the spike, and the image.
func (s *singleNode) findSpike() {
	s.clickButtons("History")
	s.waitFor("the busiest image of the day", fmt.Sprintf("%s?.innerText === %q", firstRanked, guestName(0)))
	var plot struct{ X, Y, Width float64 }
	labtest.Check(s.t, s.eval("document.querySelector('.plot').getBoundingClientRect().toJSON()", &plot))
	for _, event := range []string{"mousePressed", "mouseReleased"} {
		s.do("Input.dispatchMouseEvent", map[string]any{
			"type": event, "button": "left", "clickCount": 1, "x": plot.X + plot.Width*16/24 + 5, "y": plot.Y + 50,
		})
	}
	s.waitFor("the cause of the spike", fmt.Sprintf("%s.innerText === %q", firstRanked, guestName(spikeImage)))
	s.screenshotVariants("history-spike")
	s.click(firstRanked)
	s.waitFor("its charts", hasText("Show all")+" && "+hasText(guestName(spikeImage))+" && "+pointsDrawn+" > 280")
}

func (s *singleNode) timeHistory() {
	for _, span := range []string{"3h", "24h", "720h"} {
		var times []time.Duration
		for range 3 {
			s.navigate("help")
			var ms float64
			labtest.Check(s.t, s.eval(fmt.Sprintf(showTimeScript, "#/history?span="+span, hasText("of 2000")), &ms))
			times = append(times, time.Duration(ms)*time.Millisecond)
		}
		slices.Sort(times)
		s.t.Logf("history of %s: %v", span, times)
		bars.AtMost(s.t, "showing the history of "+span, times[1], pageBar)
		s.checkPageCost("history of " + span)
	}
	s.waitFor("all 30 days", pointsDrawn+" >= 720")
}

func (s *singleNode) silenceForecast() {
	s.navigate("overview")
	s.awaitText("will be full in 9 days")
	s.awaitText("no backup is scheduled")
	s.clickButtons("Acknowledge …")
	s.typeInto("comment", "<b>ordered</b>")
	s.clickButtons("Acknowledge")
	s.awaitText("Acknowledged by operator: <b>ordered</b>")
	s.screenshotVariants("overview-acknowledged")
	s.clickButtons("Mute …", "Mute")
	s.awaitText("Muted until")
	s.navigate("alerts")
	s.awaitText("Muted until")
	s.screenshotVariants("silences")
	s.clickButtons("Unmute")
	s.awaitText("None. Acknowledge or mute")
}
