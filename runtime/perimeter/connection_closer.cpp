// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/connection_closer.hpp"

#include <string_view>

#include "base/log.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/authentication/authenticator.hpp"
#include "runtime/perimeter/outbox.hpp"
#include "runtime/perimeter/subscriptions.hpp"

namespace lockstep {

[[gnu::noinline]] void ConnectionCloser::stop_input(Connection& connection) {
  parts_.timeouts.stop(connection);
  parts_.scheduler.set_wait(connection, Wait::close);
}

[[gnu::noinline]] void ConnectionCloser::close_after_replies(Connection& connection) {
  stop_input(connection);
  connection.advance_to(ConnectionStage::awaiting_replies);
  if (connection.requests.empty()) close_after_flush(connection);
}

[[gnu::noinline]] void ConnectionCloser::close_after_flush(Connection& connection, ConnectionStage stage) {
  stop_input(connection);
  if (connection.is_closing()) return;

  // A browser that is still sending would report a TCP reset instead of the close code.
  Framing* const framing = connection.framing();
  const bool may_be_sending = connection.input.has_filled_turn() && connection.stage_ == ConnectionStage::open;
  if (framing != nullptr && may_be_sending && !is_shutting_down_) stage = ConnectionStage::lingering;
  connection.advance_to(stage);
  parts_.scheduler.update_reading(connection);
  if (framing != nullptr) framing->close(parts_.context.outbox.open(connection));

  const bool is_routine = connection.codec().traits.closes_routinely && connection.identity.is_authenticated() &&
                          stage == ConnectionStage::flushing && !is_shutting_down_;
  connection.close_deadline_ns_ = parts_.now.steady_ns + (is_routine ? limits_.frame_timeout_ns : limits_.linger_ns);
  closing_.push_back(&connection);
}

[[gnu::noinline]] void ConnectionCloser::poll() {
  // Closing a socket frees resources, so it has its own limit instead of waiting for the budget.
  constexpr int max_closes = 64;
  const std::int64_t now_ns = parts_.now.steady_ns;
  int closes = 0;

  std::erase_if(closing_, [&](Connection* connection) {
    if (connection->is_disconnected_) {
      release(*connection);
      return true;
    }

    std::int64_t& deadline_ns = connection->close_deadline_ns_;
    const bool is_flushed = connection->stage_ == ConnectionStage::flushing && connection->output.unsent_bytes() == 0;
    if (is_flushed) deadline_ns = std::min(deadline_ns, now_ns);
    if (deadline_ns <= now_ns && closes != max_closes) {
      close(*connection);
      ++closes;
    }
    return connection->is_closed();
  });
}

[[gnu::noinline]] void ConnectionCloser::close(Connection& connection) {
  if (connection.is_closed()) return;

  // The network will not report a disconnected client again, so poll() must release it.
  if (connection.is_disconnected_ && !connection.is_closing()) closing_.push_back(&connection);
  free_resources(connection);
  if (!connection.is_disconnected_) parts_.context.network.close(connection.id());
}

[[gnu::noinline]] void ConnectionCloser::cut_off(Connection& connection) {
  parts_.context.metrics.cut_off_total.add();
  close(connection);
}

[[gnu::cold, gnu::noinline]] void ConnectionCloser::reclaim_memory() {
  const auto stalled_ns = [this](Connection& each) {
    return std::max(parts_.timeouts.stalled_ns(each, parts_.now.steady_ns),
                    parts_.context.outbox.deadlines().waited_ns(each, parts_.now.steady_ns));
  };
  for (Connection* const victim : parts_.shares.memory_victims(stalled_ns)) cut_off(*victim);
}

/// Releases the connection's resources, except its entry in the connection table and the buffer of a send in flight.
void ConnectionCloser::free_resources(Connection& connection) {
  InputScheduler::forget_socket(connection);
  stop_input(connection);
  connection.advance_to(ConnectionStage::closed);
  connection.framing_ = nullptr;
  connection.state_.reset();

  connection.input.clear(parts_.context.outbox.buffers());
  parts_.context.outbox.discard(connection);
  parts_.context.subscriptions.close_all(connection);
  parts_.context.authenticator.forget(connection.identity);
  parts_.shares.remove(connection, parts_.now.steady_ns);

  for (const std::vector<std::byte>& frame : parts_.conversions.remove(connection)) {
    discard_reply(frame);
    parts_.budget.spend(frame.size());
  }
}

[[gnu::noinline]] void ConnectionCloser::discard_reply(std::span<const std::byte> frame) {
  const auto& reply = frame_at<ReplyFrame>(frame);
  if (reply.outcome == Outcome::stream_page) {
    // A subscription outlives its connection until its last read has returned.
    static_cast<void>(parts_.context.subscriptions.deliver(reply, frame.subspan(sizeof reply), parts_.now.steady_ns));
    return;
  }

  if (reply.outcome != Outcome::postponed) parts_.context.metrics.orphans_total.add();
  parts_.shares.note_orphan(parts_.now.steady_ns);
}

[[gnu::noinline]] void ConnectionCloser::on_disconnected(Connection& connection, std::span<const std::byte> tls_error) {
  if (!tls_error.empty())
    log(LogLevel::debug, "tls", "closed a client connection: {}",
        std::string_view(reinterpret_cast<const char*>(tls_error.data()), tls_error.size()));
  connection.is_disconnected_ = true;

  // A client may close its socket directly after its last requests, or after its goodbye. Those still get their turn.
  const bool gets_last_turn =
      connection.wait.reason() == Wait::turn && tls_error.empty() && !parts_.scheduler.is_node_full();
  if (gets_last_turn) return;

  if (connection.is_closing()) std::erase(closing_, &connection);
  release(connection);
}

void ConnectionCloser::release(Connection& connection) {
  if (!connection.is_closed()) free_resources(connection);
  if (connection.identity.uses_tls()) parts_.context.authenticator.tls().forget(connection.id());
  parts_.context.outbox.forget(connection);

  LOCKSTEP_ASSERT(!FrameTimeouts::is_running(connection) && !Outbox::SendDeadlines::contains(connection),
                  "a connection must leave the deadline lists before it is released");
  parts_.connections.release(connection);
}

void ConnectionCloser::audit() const {
  std::size_t closing = 0;
  for (const Connection& connection : parts_.connections.all()) {
    LOCKSTEP_ASSERT(connection.stage_ == ConnectionStage::open || !connection.takes_input(),
                    "only an open connection may have its input processed");

    const std::size_t framing_bytes = connection.framing() != nullptr ? limits_.max_output_bytes / 1024 : 0;
    const bool is_bounded = connection.output.unsent_bytes() <= limits_.max_output_bytes + framing_bytes;
    LOCKSTEP_ASSERT(connection.is_closing() || is_bounded, "the unsent output of a connection must be bounded");

    if (connection.is_closing() && !connection.is_closed()) ++closing;
  }
  LOCKSTEP_ASSERT(closing == closing_.size(), "each closing connection must have a deadline for its close");
}

}  // namespace lockstep
