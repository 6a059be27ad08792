package kernel

import (
	"encoding/binary"
	"encoding/json"
	"io"
	"sync"
	"syscall"
)

// The two ends of the agent's network, which lies in a network namespace on either side.
const (
	hostAddress  = "192.0.2.1"
	agentAddress = "192.0.2.2"
	agentPort    = "7000"
	agentTap     = "agent"
)

// request begins each connection to the agent. With no field set it only asks for an answer.
type request struct {
	// Start is answered by a reply with the PID, and by more up to the one with Ended. The program is
	// killed if the connection ends before.
	Start *Command `json:",omitempty"`
	// Signal goes to PID.
	Signal syscall.Signal `json:",omitempty"`
	PID    int            `json:",omitempty"`
	// Dial names a unix socket, and Accept a TCP address at which to await a caller. After the reply,
	// the connection leads there.
	Dial, Accept string `json:",omitempty"`
}

type reply struct {
	Err            string             `json:",omitempty"`
	PID            int                `json:",omitempty"`
	Stdout, Stderr []byte             `json:",omitempty"`
	Ready, Ended   bool               `json:",omitempty"`
	Status         syscall.WaitStatus `json:",omitempty"`
}

// send writes a message: its length, then JSON.
func send(w io.Writer, message any) error {
	text, err := json.Marshal(message)
	if err == nil {
		_, err = w.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(text))), text...))
	}
	return err
}

// receive reads a message and nothing beyond it.
func receive(r io.Reader, message any) error {
	var length uint32
	if err := binary.Read(r, binary.BigEndian, &length); err != nil {
		return err
	}
	text := make([]byte, length)
	if _, err := io.ReadFull(r, text); err != nil {
		return err
	}
	return json.Unmarshal(text, message)
}

// splice copies in both directions until one of them ends, and closes a and b.
func splice(a, b io.ReadWriteCloser) {
	var both sync.WaitGroup
	for _, ends := range [][2]io.ReadWriteCloser{{a, b}, {b, a}} {
		both.Go(func() {
			_, _ = io.Copy(ends[0], ends[1])
			_ = ends[0].Close()
		})
	}
	both.Wait()
}
