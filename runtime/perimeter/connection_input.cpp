// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/connection_input.hpp"

#include <string_view>

namespace lockstep {

[[gnu::noinline]] void UnreadBytes::append(std::span<const std::byte> bytes, BufferPool& pool) {
  constexpr std::size_t max_growth_bytes = 64U << 10U;
  if (buffers_.empty() || buffers_.back().capacity() - buffers_.back().size() < bytes.size()) {
    std::string& buffer = buffers_.emplace_back();
    pool.provide(buffer);
    buffer.reserve(std::max(bytes.size(), std::min(size_, max_growth_bytes)));
    memory_bytes_ += buffer.capacity();
  }
  buffers_.back().append(reinterpret_cast<const char*>(bytes.data()), bytes.size());
  size_ += bytes.size();
}

std::span<const std::byte> UnreadBytes::take(std::size_t max_bytes) {
  const std::string_view bytes = std::string_view(buffers_.front()).substr(taken_bytes_, max_bytes);
  taken_bytes_ += bytes.size();
  size_ -= bytes.size();
  return std::as_bytes(std::span(bytes));
}

[[gnu::noinline]] void UnreadBytes::release_taken(BufferPool& pool) {
  if (buffers_.empty() || taken_bytes_ != buffers_.front().size()) return;
  memory_bytes_ -= buffers_.front().capacity();
  pool.release(buffers_.front());
  buffers_.erase(buffers_.begin());
  taken_bytes_ = 0;
}

[[gnu::noinline]] void UnreadBytes::clear(BufferPool& pool) {
  for (std::string& buffer : buffers_) pool.release(buffer);
  *this = {};
}

void ConnectionInput::keep(std::span<const std::byte> rest, BufferPool& pool) {
  if (rest.empty()) {
    if (buffer_.empty()) return;
    consumed_bytes_ = 0;
    return pool.release(buffer_);
  }

  if (buffer_.empty()) {
    pool.provide(buffer_);
    buffer_.append(reinterpret_cast<const char*>(rest.data()), rest.size());
    return;
  }

  // Moving the rest after each few commands of a long pipeline would take quadratic time.
  consumed_bytes_ = buffer_.size() - rest.size();
  if (consumed_bytes_ >= rest.size()) drop_consumed();
}

void ConnectionInput::drop_consumed() {
  buffer_.erase(0, consumed_bytes_);
  consumed_bytes_ = 0;
}

std::string& ConnectionInput::join(BufferPool& pool) {
  drop_consumed();
  while (unread_.size() != 0) {
    const std::span<const std::byte> bytes = unread_.take(SIZE_MAX);
    buffer_.append(reinterpret_cast<const char*>(bytes.data()), bytes.size());
    unread_.release_taken(pool);
  }
  return buffer_;
}

void ConnectionInput::clear(BufferPool& pool) {
  pool.release(buffer_);
  consumed_bytes_ = 0;
  later_bytes_ = 0;
  unread_.clear(pool);
}

}  // namespace lockstep
