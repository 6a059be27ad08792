// Package webconsole runs the web console within lunard: its listener, certificate and users
// (service.go), and the calls that only the console makes: disks, history, settings and upload. The
// pages and the sign-in are in package web.
package webconsole
