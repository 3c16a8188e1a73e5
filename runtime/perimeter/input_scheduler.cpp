// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/input_scheduler.hpp"

#include "lockstep/detail/assert.hpp"

namespace lockstep {

[[gnu::noinline]] void InputScheduler::change_wait(Connection& connection, Wait reason) {
  InputWait& wait = connection.wait;
  LOCKSTEP_ASSERT(wait.reason_ != Wait::close, "the input of a closing connection must not be resumed");

  if (wait.reason_ == Wait::none) {
    wait.began_ns_ = now_.steady_ns;
    if (wait.oldest_input_ns_ == 0) wait.oldest_input_ns_ = now_.real_ns;
  }
  if (reason == Wait::none) {
    wait.total_ns_ += now_.steady_ns - wait.began_ns_;
    wait.ended_ns_ = now_.steady_ns;
  }

  dequeue(connection);
  wait.reason_ = reason;
  enqueue(connection);
  update_reading(connection);
}

void InputScheduler::enqueue(Connection& connection) {
  const Wait reason = connection.wait.reason_;
  if (reason == Wait::turn) for_turn_.push(connection, shares_.client_of(connection));
  if (reason == Wait::conversion) for_conversion_.push(connection, shares_.client_of(connection));
  if (reason == Wait::capacity) for_capacity_.push_back(&connection);
  if (reason == Wait::rate) for_rate_.emplace(connection.rate.wait_until_ns(), &connection);
}

void InputScheduler::dequeue(Connection& connection) {
  const Wait reason = connection.wait.reason_;
  if (reason == Wait::turn) for_turn_.remove(connection);
  if (reason == Wait::conversion) for_conversion_.remove(connection);
  if (reason == Wait::capacity) std::erase(for_capacity_, &connection);
  if (reason == Wait::rate) for_rate_.erase({connection.rate.wait_until_ns(), &connection});
}

void InputScheduler::update_reading(Connection& connection) {
  // A turn comes soon, so the socket is read until this much is unread. That saves two system calls.
  constexpr std::size_t max_unread_bytes = 32U << 10U;
  InputWait& wait = connection.wait;
  const bool is_short_wait = wait.reason_ == Wait::turn && wait.reads_socket_ && !is_node_full() &&
                             connection.input.unread().size() <= max_unread_bytes;
  const bool reads = wait.reason_ == Wait::none || is_short_wait || connection.stage() == ConnectionStage::lingering;
  if (wait.reads_socket_ == reads || connection.is_disconnected()) return;

  wait.reads_socket_ = reads;
  if (reads) return network_.resume(connection.id());
  if (connection.takes_input()) pauses_.add();
  network_.pause(connection.id());
}

/// Estimates since when the bytes that have just arrived may have been waiting in the kernel.
[[gnu::noinline]] void InputScheduler::estimate_age(Connection& connection) const {
  InputWait& wait = connection.wait;
  if (now_.steady_ns < caught_up_at_ns_) {
    if (wait.oldest_input_ns_ == 0) wait.oldest_input_ns_ = suspended_at_ns_;
    return;
  }

  // The bytes that the kernel has kept during a wait arrive directly after it.
  constexpr std::int64_t catch_up_ns = 100'000'000;
  const bool has_caught_up =
      wait.reason_ == Wait::none && now_.steady_ns - wait.ended_ns_ > catch_up_ns && !connection.input.has_pending();
  if (has_caught_up) wait.oldest_input_ns_ = 0;
}

/// The next request is still in the kernel, where it has been only since the current wait began.
void InputScheduler::note_all_consumed(Connection& connection) const {
  InputWait& wait = connection.wait;
  wait.oldest_input_ns_ = wait.reason_ == Wait::none ? 0 : now_.real_ns - (now_.steady_ns - wait.began_ns_);
}

void InputScheduler::audit(std::span<const Connection> connections) const {
  std::size_t listed = 0;
  for (const Connection& connection : connections) {
    const Wait reason = connection.wait.reason_;
    LOCKSTEP_ASSERT((reason == Wait::turn || reason == Wait::conversion) == connection.wait.turn_.is_queued(),
                    "a connection must be in a TurnQueue exactly while it waits for its turn");
    LOCKSTEP_ASSERT(connection.input.backlog_bytes() == 0 || reason != Wait::none || connection.input.awaits_output(),
                    "input that the codec has not seen must wait for an event");
    if (reason == Wait::capacity || reason == Wait::rate) ++listed;
  }
  LOCKSTEP_ASSERT(listed == for_capacity_.size() + for_rate_.size(),
                  "a waiting connection must be in the queue of its reason");
}

}  // namespace lockstep
