// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/outbox.hpp"

#include <span>
#include <utility>

namespace lockstep {
namespace {

constexpr std::size_t max_flushed_bytes = 1U << 20;
/// The kernel needs about as long for a send as for this many further bytes.
constexpr std::size_t send_cost_bytes = 8192;

/// TLS would encrypt the rest of a larger piece whenever a part completes, which no limit covers.
std::size_t piece_bytes_of(const Connection& connection) {
  return connection.identity.uses_tls() ? Outbox::piece_bytes / 4 : Outbox::piece_bytes;
}

}  // namespace

[[gnu::flatten]] void Outbox::add_to_flush(Connection& connection) {
  connection.output.awaits_flush_ = true;
  to_flush_.push_back(&connection);
  if (connection.output.next_.capacity() < BufferPool::min_bytes) buffers_.provide(connection.output.next_);
}

[[gnu::flatten]] void Outbox::flush(std::int64_t now_ns) {
  auto end = to_flush_.begin();
  for (std::size_t flushed_bytes = 0; end != to_flush_.end() && flushed_bytes < max_flushed_bytes; ++end) {
    Connection& connection = **end;
    ConnectionOutput& output = connection.output;
    output.awaits_flush_ = false;
    if (output.next_.empty()) buffers_.release(output.next_);
    if (connection.is_closed() || output.has_send_in_flight_ || connection.is_disconnected()) continue;

    if (output.sending_.empty()) {
      if (connection.framing() != nullptr) [[unlikely]]
        connection.framing()->finish(output.next_);
      output.sending_ = std::move(output.next_);
      output.next_.clear();
    }
    if (!output.sending_.empty()) flushed_bytes += send_cost_bytes + send_piece(connection, now_ns);
  }
  to_flush_.erase(to_flush_.begin(), end);
}

/// Returns the size of the piece.
std::size_t Outbox::send_piece(Connection& connection, std::int64_t now_ns) {
  ConnectionOutput& output = connection.output;
  const auto piece = std::string_view(output.sending_).substr(output.sent_bytes_, piece_bytes_of(connection));

  output.has_send_in_flight_ = true;
  bytes_sent_ += piece.size();
  deadlines_.start(connection, now_ns);
  network_.send(connection.id(), std::as_bytes(std::span(piece)));
  return piece.size();
}

void Outbox::sent(Connection& connection) {
  ConnectionOutput& output = connection.output;
  output.has_send_in_flight_ = false;
  deadlines_.stop(connection);

  output.sent_bytes_ += piece_bytes_of(connection);
  if (output.sent_bytes_ >= output.sending_.size()) {
    output.sent_bytes_ = 0;
    buffers_.release(output.sending_);
  }
  if (output.unsent_bytes() != 0 && !output.awaits_flush_) add_to_flush(connection);
}

void Outbox::discard(Connection& connection) {
  deadlines_.stop(connection);
  buffers_.release(connection.output.next_);
}

void Outbox::forget(Connection& connection) {
  if (connection.output.awaits_flush_) std::erase(to_flush_, &connection);
  discard(connection);
  buffers_.release(connection.output.sending_);
}

}  // namespace lockstep
