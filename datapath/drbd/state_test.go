package drbd

import (
	"maps"
	"net/netip"
	"reflect"
	"testing"
	"time"
)

const procSample = `version: 8.4.11 (api:1/proto:86-101)
srcversion: 19D914EA50F713FCCE48607 
 0: cs:Unconfigured
 1: cs:StandAlone ro:Primary/Unknown ds:UpToDate/DUnknown   s-----
    ns:4 nr:0 dw:8 dr:0 al:1 bm:0 lo:0 pe:0 ua:0 ap:1 ep:1 wo:f oos:8

1000: cs:SyncTarget ro:Secondary/Primary ds:Inconsistent/UpToDate C r----s
    ns:0 nr:2048 dw:2048 dr:0 al:8 bm:0 lo:0 pe:0 ua:0 ap:0 ep:1 wo:f oos:5000000000
	[>....................] sync'ed:  3.2% (62464/64512)K
	finish: 0:00:30 speed: 1,002,048 (2,048) want: 40,960 K/sec
`

func TestParseProc(t *testing.T) {
	want := map[int]State{
		0: {Configured: true, Connection: StandAlone, Role: Secondary, PeerRole: UnknownRole, Disk: Diskless,
			PeerDisk: UnknownDisk},
		1: {Configured: true, Connection: StandAlone, Role: Primary, PeerRole: UnknownRole, Disk: UpToDate,
			PeerDisk: UnknownDisk, Suspended: true, OutOfSync: 8 << 10, Sent: 4 << 10},
		1000: {Configured: true, Connection: SyncTarget, Role: Secondary, PeerRole: Primary, Disk: Inconsistent,
			PeerDisk: UpToDate, OutOfSync: 5000000000 << 10, ResyncRate: 1002048 << 10, Received: 2 << 20},
	}
	version, got, err := parseProc(procSample)
	if err != nil || version != "8.4.11" || !maps.Equal(got, want) {
		t.Errorf("got %q, %+v, %v", version, got, err)
	}
	if _, got, err := parseProc(" 0: cs:Connected st:Primary/Secondary\n"); err == nil {
		t.Errorf("an unknown form gave %+v", got)
	}
}

func FuzzParseProc(f *testing.F) {
	f.Add(procSample)
	f.Fuzz(func(t *testing.T, text string) {
		_, states, _ := parseProc(text)
		for minor, s := range states {
			if minor < 0 || !s.Configured || s.Connection == "" || min(s.OutOfSync, s.ResyncRate, s.Sent, s.Received) < 0 {
				t.Errorf("minor %d: %+v", minor, s)
			}
		}
	})
}

const showSample = `resource lunar-a {
    options {
    }
    net {
        timeout         	2; # 1/10 seconds
        ko-count        	15;
        shared-secret   	"device minor 9";
    }
    _remote_host {
        address			ipv6 [fd00::2]:7790;
    }
    _this_host {
        address			ipv6 [fd00::1]:7790;
        volume 0 {
            device			minor 1000;
            disk			"/dev/vdb";
        }
    }
}

resource other {
    _this_host {
    }
}
`

func TestParseShow(t *testing.T) {
	want := []config{
		{
			"lunar-a", []int{1000}, netip.MustParseAddrPort("[fd00::1]:7790"), netip.MustParseAddrPort("[fd00::2]:7790"),
			sendTimeout{2 * tenth, 15},
		},
		{name: "other"},
	}
	if got := parseShow(showSample); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v", got)
	}
}

func TestPingTimeout(t *testing.T) {
	for total, want := range map[time.Duration]time.Duration{
		time.Millisecond: tenth, 3 * time.Second: 2 * time.Second, time.Hour: 30 * time.Second,
	} {
		if got := (Link{Timeout: total}).pingTimeout(); got != want {
			t.Errorf("%v: got %v, want %v", total, got, want)
		}
	}
}

func TestSendTimeout(t *testing.T) {
	const maxKOCount = 200 // DRBD's limit
	for asked := pingInterval + tenth; asked <= time.Minute+time.Second; asked += tenth / 2 {
		send := (Link{Timeout: asked}).sendTimeout()
		timeout, attempts := send.each, send.attempts
		total := min(asked, 20*time.Second)
		if timeout < tenth || timeout%tenth != 0 || send.covering(time.Hour).attempts > maxKOCount {
			t.Fatalf("%v: DRBD cannot use %d attempts of %v", total, attempts, timeout)
		}
		if sum := time.Duration(attempts) * timeout; sum < total || sum >= total+timeout || timeout > total/10 {
			t.Fatalf("%v: got %d attempts of %v, want at least 10 that just cover the total", total, attempts, timeout)
		}
	}
}
