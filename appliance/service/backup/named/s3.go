package named

import (
	"cmp"
	"context"
	"regexp"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
)

// connectS3 starts a relay to the endpoint, and returns the settings with which rclone uses the relay.
func connectS3(ctx context.Context, r api.DestinationSpec, at endpoint) (*destination.Connection, error) {
	relay := newS3Relay(r, at)
	region, err := relay.askRegion(ctx)
	if err != nil {
		return nil, err
	}
	proxyURL, stop, err := relay.start()
	if err != nil {
		return nil, err
	}
	env := []string{
		"HTTP_PROXY=" + proxyURL,
		"HTTPS_PROXY=" + proxyURL,
		"AWS_EC2_METADATA_DISABLED=true",
		"RCLONE_S3_ENV_AUTH=false",
		"RCLONE_S3_PROVIDER=Other",
		"RCLONE_S3_ENDPOINT=http://" + relay.signedHost(),
		"RCLONE_S3_REGION=" + cmp.Or(r.Region, region, "us-east-1"),
		"RCLONE_S3_ACCESS_KEY_ID=" + r.User,
		"RCLONE_S3_SECRET_ACCESS_KEY=" + r.Secret,
		"RCLONE_S3_FORCE_PATH_STYLE=true",
		"RCLONE_S3_NO_CHECK_BUCKET=true", // or rclone would create a missing bucket
	}
	diagnose := func(output string) *api.Error { return cmp.Or(relay.failure.Load(), diagnoseS3(r, output)) }
	return &destination.Connection{
		Type: r.Type, Remote: ":s3:" + r.Share, Env: env, Diagnose: diagnose, Close: stop,
	}, nil
}

func bucketOf(r api.DestinationSpec) string {
	bucket, _, _ := strings.Cut(r.Share, "/")
	return bucket
}

// s3Refusals explains the error codes of S3.
var s3Refusals = []struct{ code, cause string }{
	{"SignatureDoesNotMatch", "the secret key is wrong"},
	{"InvalidAccessKeyId", "the access key is unknown"},
	{"RequestTimeTooSkewed", "the clocks of the node and the server differ too much"},
	{"AuthorizationHeaderMalformed", "the region is wrong, or the access key is malformed"},
	{"AccessDenied", "the access key needs permission to list, read, write and delete in the bucket"},
}

// missingBucket matches rclone's messages. A missing folder in a bucket is merely empty.
var missingBucket = regexp.MustCompile(`NoSuchBucket|directory not found`)

func diagnoseS3(r api.DestinationSpec, output string) *api.Error {
	for _, refusal := range s3Refusals {
		if strings.Contains(output, refusal.code) {
			return api.Errorf(api.Refused, "S3 server %s answers %s: %s", r.Server, refusal.code, refusal.cause)
		}
	}
	if missingBucket.MatchString(output) {
		return api.Errorf(api.Unavailable, "S3 server %s has no bucket %s", r.Server, bucketOf(r)).
			WithHint("check the name, or create the bucket on the server")
	}
	return nil
}
