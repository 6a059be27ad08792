package main

import (
	"testing"

	"lunar/appliance/api"
)

func TestImagesOfUnavailableVolumesAreNotCalledNone(t *testing.T) {
	s := api.Status{Problems: []api.Problem{{Kind: "volume-unavailable-cause"}}}
	if got := imageSummary(&s); got != "0, excluding unavailable volumes" {
		t.Error(got)
	}
	s.Problems[0].Kind = "images-unknown"
	if got := imageSummary(&s); got != "unknown" {
		t.Error(got)
	}
}
