package holdfast

// A queue is a doubly linked list of calls. The links are in the calls, so it allocates nothing.
type queue struct {
	front, back *call
	length      int
}

func (q *queue) pushBack(c *call) { q.insert(c, q.back, nil) }

func (q *queue) pushFront(c *call) { q.insert(c, nil, q.front) }

func (q *queue) insert(c, prev, next *call) {
	c.attempt.queued = true
	q.length++
	q.link(prev, c)
	q.link(c, next)
}

func (q *queue) remove(c *call) {
	q.length--
	q.link(c.attempt.prev, c.attempt.next)
	c.attempt.queued, c.attempt.prev, c.attempt.next = false, nil, nil
}

// link makes two calls neighbors. A nil call stands for an end of the queue.
func (q *queue) link(prev, next *call) {
	if prev == nil {
		q.front = next
	} else {
		prev.attempt.next = next
	}
	if next == nil {
		q.back = prev
	} else {
		next.attempt.prev = prev
	}
}
