package holdfast

import "context"

// A task is work that must complete even if its caller stops waiting, such as a release.
type task struct {
	done chan struct{}
	err  error
}

func startTask(work func() error) *task {
	t := &task{done: make(chan struct{})}
	go func() {
		defer close(t.done)
		t.err = work()
	}()
	return t
}

func (t *task) finished() bool { return isClosed(t.done) }

// await returns the result of a task, unless ctx or the default timeout ends first.
func (c *Client) await(ctx context.Context, t *task, what string) error {
	ctx, cancel := c.withTimeout(ctx)
	defer cancel()
	select {
	case <-t.done:
	case <-ctx.Done():
		if !t.finished() {
			return contextError(ctx, Unknown, what)
		}
	}
	return t.err
}
