package server

// For the tests that need servertest, which imports this package.
var (
	AuditedArguments = auditedArguments
	AuditDetail      = auditDetail
	IsSecret         = isSecret
)
