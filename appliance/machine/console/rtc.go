package console

import (
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// setHardwareClock stores t in the real-time clock, in UTC. The base system of Debian 13 has no hwclock.
func setHardwareClock(t time.Time) error {
	device, err := os.Open("/dev/rtc0")
	if err != nil {
		return err
	}
	return errors.Join(unix.IoctlSetRTCTime(int(device.Fd()), rtcTime(t)), device.Close())
}

func rtcTime(t time.Time) *unix.RTCTime {
	t = t.UTC()
	return &unix.RTCTime{
		Year: int32(t.Year() - 1900), Mon: int32(t.Month() - 1), Mday: int32(t.Day()), Wday: int32(t.Weekday()),
		Hour: int32(t.Hour()), Min: int32(t.Minute()), Sec: int32(t.Second()),
	}
}
