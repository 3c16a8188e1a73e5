// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/outbox.hpp"

#include <span>
#include <utility>

namespace lockstep {
namespace {

constexpr std::size_t max_spare_bytes = 16U << 20;
/// Larger buffers are freed instead of pooled. The replies of one poll fit in this size.
constexpr std::size_t largest_kept_bytes = 512 * 1024;
constexpr std::size_t first_bytes = 4096;
constexpr std::size_t max_flushed_bytes = 1U << 20;
/// The kernel needs about as long for a send as for this many further bytes.
constexpr std::size_t send_cost_bytes = 8192;

/// TLS would encrypt the rest of a larger piece whenever a part completes, which no limit covers.
std::size_t piece_bytes_of(const Connection& connection) {
  return connection.tls == TlsState::off ? Outbox::piece_bytes : Outbox::piece_bytes / 4;
}

}  // namespace

[[gnu::flatten]] void Outbox::mark(Connection& connection) {
  connection.dirty = true;
  dirty_.push_back(&connection);
  if (connection.output.capacity() < first_bytes) provide_buffer(connection.output);
}

[[gnu::flatten]] void Outbox::flush(std::int64_t now_ns) {
  auto end = dirty_.begin();
  for (std::size_t flushed_bytes = 0; end != dirty_.end() && flushed_bytes < max_flushed_bytes; ++end) {
    Connection* const connection = *end;
    connection->dirty = false;
    if (connection->output.empty()) release_buffer(connection->output);
    if (connection->is_closed() || connection->sending || connection->is_disconnected) continue;
    if (connection->outgoing.empty()) {
      if (connection->framing != nullptr) [[unlikely]]
        connection->framing->finish(connection->output);
      connection->outgoing = std::move(connection->output);
      connection->output.clear();
    }
    if (!connection->outgoing.empty()) flushed_bytes += send_cost_bytes + send_piece(*connection, now_ns);
  }
  dirty_.erase(dirty_.begin(), end);
}

/// Returns the size of the piece.
std::size_t Outbox::send_piece(Connection& connection, std::int64_t now_ns) {
  const auto piece = std::string_view(connection.outgoing).substr(connection.sent_bytes, piece_bytes_of(connection));
  connection.sending = true;
  bytes_sent_ += piece.size();
  deadlines_.start(connection, now_ns);
  network_.send(connection.id, std::as_bytes(std::span(piece)));
  return piece.size();
}

void Outbox::sent(Connection& connection) {
  connection.sending = false;
  deadlines_.stop(connection);
  connection.sent_bytes += piece_bytes_of(connection);
  if (connection.sent_bytes >= connection.outgoing.size()) {
    connection.sent_bytes = 0;
    release_buffer(connection.outgoing);
  }
  if (connection.unsent_bytes() != 0 && !connection.dirty) mark(connection);
}

void Outbox::discard(Connection& connection) {
  deadlines_.stop(connection);
  release_buffer(connection.input);
  connection.decoded_bytes = 0;
  connection.withheld_bytes = 0;
  connection.unread.clear(*this);
  release_buffer(connection.output);
}

void Outbox::forget(Connection& connection) {
  if (connection.dirty) std::erase(dirty_, &connection);
  discard(connection);
  release_buffer(connection.outgoing);
}

void Outbox::provide_buffer(std::string& buffer) {
  if (spare_.empty()) return buffer.reserve(first_bytes);
  buffer = std::move(spare_.back());
  spare_.pop_back();
  spare_bytes_ -= buffer.capacity();
}

[[gnu::noinline]] void Outbox::release_buffer(std::string& buffer) {
  std::string taken = std::exchange(buffer, std::string());
  const bool has_pooled_size = taken.capacity() >= first_bytes && taken.capacity() <= largest_kept_bytes;
  if (!has_pooled_size || spare_bytes_ > max_spare_bytes) return;
  taken.clear();
  spare_bytes_ += taken.capacity();
  spare_.push_back(std::move(taken));
}

}  // namespace lockstep
