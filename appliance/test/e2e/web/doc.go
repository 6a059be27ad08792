// Package web tests the web console with a real browser on a real cluster. `make suite NAME=web` runs it
// and saves the screenshots for appliance/docs/console.md.
package web
