package main

import (
	"context"
	"regexp"

	"lunar/appliance/api"
)

// ageWord matches the ages that a node without api.FeatureKeepAges takes for counts. It refuses the others.
var ageWord = regexp.MustCompile(`(?i)\b(hour|day|week|month|year)s?\b`)

// requireAges refuses a retention that the node would misread.
func requireAges(ctx context.Context, client *api.Client, keep string) error {
	if !ageWord.MatchString(keep) {
		return nil
	}
	return requireFeature(ctx, client, api.FeatureKeepAges)
}

// requireFeature refuses a node that lacks a feature.
func requireFeature(ctx context.Context, client *api.Client, feature string) error {
	v, err := client.Version(ctx)
	if err != nil {
		return err
	}
	return api.RequireFeature(v.Node, v.Features, feature)
}

// requireBandwidth refuses a node that does not know --bandwidth, if that is given.
func requireBandwidth(ctx context.Context, client *api.Client, bytesPerSecond int64) error {
	if bytesPerSecond == 0 {
		return nil
	}
	return requireFeature(ctx, client, api.FeatureTaskBandwidth)
}
