// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/perimeter_shutdown.hpp"

namespace lockstep {

void PerimeterShutdown::poll(std::int64_t steady_ns) {
  const bool is_late = steady_ns >= stop_by_ns_.load(std::memory_order_acquire);
  if (is_stopped()) return;

  if (phase_ == Phase::running) {
    const bool has_busy_sockets = hands_over_ && !parts_.handover.collect();
    if (has_busy_sockets && !is_late) return;
    stop_input();
  }

  const bool may_close = parts_.shares.in_flight() == 0 || hands_over_ || is_late;
  if (phase_ == Phase::awaiting_replies && may_close) close_all();

  const bool is_forwarding = parts_.forwarder != nullptr && parts_.forwarder->connections() != 0 && !hands_over_;
  const bool has_connections = parts_.connections.count() != 0 || is_forwarding;
  if (phase_ == Phase::closing && !has_connections) is_stopped_.store(true, std::memory_order_release);
}

void PerimeterShutdown::stop_input() {
  phase_ = Phase::awaiting_replies;
  parts_.closer.begin_shutdown();
  parts_.context.network.stop_listening();

  for (Connection& connection : parts_.connections.all())
    if (!connection.is_free() && !connection.is_closed()) parts_.closer.stop_input(connection);
}

void PerimeterShutdown::close_all() {
  phase_ = Phase::closing;
  if (!hands_over_) parts_.context.metrics.outstanding_total.add(parts_.shares.in_flight());

  for (Connection& connection : parts_.connections.all()) {
    if (connection.is_free() || connection.is_closed()) continue;
    connection.codec().interrupt(connection, Interruption::shutdown);
    parts_.closer.close_after_flush(connection);
  }
}

}  // namespace lockstep
