package copyserver

// Ticket identifies an admitted session. No session has the zero Ticket.
type Ticket uint64

// Fence holds the decisions of rule 6 for one copy. It neither waits nor locks, so a simulation can drive it. The zero
// value serves no session.
//
// An admission calls Begin, asks the database, calls Confirm, and then calls Admit once Drained is true. It may give up
// at any point with Abort. Terms are not compared here, because only the database knows the latest one.
type Fence struct {
	admitting bool
	confirmed bool
	issued    Ticket
	serving   Ticket
	inFlight  int
}

// Begin starts an admission, unless another one is under way. If they overlapped, term 1 could be confirmed, term 2
// could begin and be admitted, and term 1 would then replace it.
func (f *Fence) Begin() bool {
	if f.admitting {
		return false
	}
	f.admitting = true
	return true
}

// Confirm ends the present session, after the database has confirmed the one that is being admitted.
func (f *Fence) Confirm() {
	f.confirmed = true
	f.serving = 0
}

// Drained reports whether all I/O has ended.
func (f *Fence) Drained() bool { return f.inFlight == 0 }

// Admit completes the admission, if it is confirmed and all I/O has ended.
func (f *Fence) Admit() (Ticket, bool) {
	if !f.confirmed || !f.Drained() {
		return 0, false
	}
	f.Abort()
	f.issued++
	f.serving = f.issued
	return f.serving, true
}

// Abort gives up the admission. A session that Confirm has ended stays ended.
func (f *Fence) Abort() {
	f.admitting = false
	f.confirmed = false
}

// Serves reports whether t is the present session.
func (f *Fence) Serves(t Ticket) bool { return t != 0 && t == f.serving }

// End ends the session t. Its I/O may go on.
func (f *Fence) End(t Ticket) {
	if f.Serves(t) {
		f.serving = 0
	}
}

// StartIO reports whether the session t may start a request. If so, the request counts until EndIO.
func (f *Fence) StartIO(t Ticket) bool {
	if !f.Serves(t) {
		return false
	}
	f.inFlight++
	return true
}

// EndIO notes that a request can no longer reach the disk.
func (f *Fence) EndIO() { f.inFlight-- }
