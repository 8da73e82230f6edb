"""The suites that test the native Go client with other projects' checkers."""
