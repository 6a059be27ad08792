// Package webconsole runs the web console within lunard: its listener, certificate and users
// (service.go), and the calls that only the console makes: disks, history, settings and upload. The
// pages and the sign-in are in package web.
//
// # Charts
//
// Charts show an hour in 5 s steps or a day in 2-minute steps, with mean rates and the slowest node's worst latency.
// Each console node records its own history.json.
package webconsole
