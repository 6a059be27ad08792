package health

import (
	"lunar/appliance/api"
	"lunar/appliance/internal/words"
	"lunar/appliance/service/problemkind"
)

// forecastWarningDays is how long before a volume is expected to be full its health becomes a warning.
const forecastWarningDays = 14

// Forecast says when a volume will be full. ready is false while that cannot be judged.
type Forecast func(*api.Volume) (_ api.CapacityHistory, ready bool)

func (a *statusBuilder) volumeForecast(v *api.Volume) {
	if a.forecast == nil {
		return
	}
	switch f, ready := a.forecast(v); {
	case !ready || v.Size == 0:
		a.unknown = append(a.unknown, problemkind.VolumeFilling.Key(named(v.Name)))
	case f.FullInDays > 0 && f.FullInDays <= forecastWarningDays:
		a.addf(problemkind.VolumeFilling, named(v.Name),
			"volume %s will be full in %s, and writes will then fail: its usage grows by %s a day",
			v.Name, words.Count(int(f.FullInDays), "day"), api.RoundSize(*f.GrowthPerDay))
	}
}
