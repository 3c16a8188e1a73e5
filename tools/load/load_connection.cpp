// SPDX-License-Identifier: Apache-2.0
#include "tools/load/load_connection.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <bit>
#include <chrono>
#include <cstring>

namespace lockstep {
namespace {

constexpr std::chrono::seconds connect_timeout{20};

/// Converts a failed handshake reply to an error: `incompatible` for a protocol mismatch, otherwise `busy` (retryable).
Error rejection_of(const client::Frame& frame) {
  if (frame.header.kind == wire::FrameKind::goodbye) return {ErrorCode::busy, "the node is stopping"};
  wire::ErrorBody body;
  if (frame.header.kind != wire::FrameKind::error || frame.payload.size() < sizeof body)
    return {ErrorCode::incompatible, "server is not a lockstep node"};
  std::memcpy(&body, frame.payload.data(), sizeof body);
  const auto text = frame.payload.subspan(sizeof body);
  const bool never = body.code == wire::WireError::version || body.code == wire::WireError::malformed;
  return {never ? ErrorCode::incompatible : ErrorCode::busy,
          fmt::format("connection rejected: {}",
                      std::string_view(reinterpret_cast<const char*>(text.data()), text.size()))};
}

}  // namespace

Result<LoadConnection> LoadConnection::open(const LoadOptions& options) {
  const client::Deadline deadline = std::chrono::steady_clock::now() + connect_timeout;
  auto socket = client::ClientSocket::connect(options.host, options.port, deadline);
  if (!socket) return fail(ErrorCode::io, std::move(socket.error()));
  LoadConnection connection(std::move(*socket));
  if (auto handshake_done = connection.send_handshake(deadline, options.depth); !handshake_done)
    return fail(handshake_done.error().code, fmt::format("handshake with {}:{} failed: {}", options.host, options.port,
                                                         handshake_done.error().message));
  return connection;
}

Result<void> LoadConnection::send_handshake(client::Deadline deadline, std::uint32_t depth) {
  wire::Hello hello;
  hello.capabilities = wire::capability_queries | wire::capability_sessions;
  wire::FrameHeader header;
  header.kind = wire::FrameKind::hello;
  append(header, std::as_bytes(std::span(&hello, 1)));
  for (;;) {
    const bool flushed = flush();
    receive();
    if (const auto frame = reader_.next()) {
      wire::HelloOk ok;
      if (frame->header.kind != wire::FrameKind::hello_ok || frame->payload.size() < sizeof ok)
        return std::unexpected(rejection_of(*frame));
      std::memcpy(&ok, frame->payload.data(), sizeof ok);
      window_ = std::max(1U, ok.reply_window);
      depth_ = std::max(1U, std::min({depth, ok.max_in_flight, std::uint32_t{UINT16_MAX} / 2}));
      planned_ns_.assign(std::bit_ceil(std::size_t{depth_} * 2), unused);
      return {};
    }
    if (fatal_error_) return fail(ErrorCode::io, *fatal_error_);
    if (!socket_.wait(!flushed, deadline))
      return fail(ErrorCode::io, fmt::format("no reply within {} s; check that the server is a lockstep node and that "
                                             "its disk is not full (see its log or /status)",
                                             connect_timeout.count()));
  }
}

void LoadConnection::send(const LoadRequest& request, std::int64_t planned_ns) {
  wire::FrameHeader header;
  header.kind = request.kind;
  header.request = next_;
  if (request.kind == wire::FrameKind::request) header.ack_distance = static_cast<std::uint16_t>(next_ - oldest_);
  header.message_type = request.message_type;
  header.actor_type = request.to.type;
  header.key = request.to.key;
  append(header, request.payload);
  planned_ns_[slot(next_++)] = planned_ns;
  ++in_flight_;
}

void LoadConnection::send_goodbye() {
  if (fatal_error_ || in_flight_ != 0) return;
  wire::FrameHeader header;
  header.kind = wire::FrameKind::goodbye;
  append(header, {});
  flush();
}

void LoadConnection::append(const wire::FrameHeader& frame, std::span<const std::byte> payload) {
  wire::FrameHeader header = frame;
  header.length = static_cast<std::uint32_t>(payload.size());
  output_.append(reinterpret_cast<const char*>(&header), sizeof header);
  output_.append(reinterpret_cast<const char*>(payload.data()), payload.size());
}

bool LoadConnection::flush() {
  while (!fatal_error_ && written_ != output_.size()) {
    const auto wrote = socket_.write(std::as_bytes(std::span(output_)).subspan(written_));
    if (!wrote)
      fatal_error_ = wrote.error();
    else if (*wrote == 0)
      return false;
    else
      written_ += *wrote;
  }
  output_.clear();
  written_ = 0;
  return true;
}

void LoadConnection::receive() {
  if (fatal_error_) return;
  const auto got = socket_.read(reader_.space());
  if (got)
    reader_.added(*got);
  else
    fatal_error_ = got.error();
}

std::optional<LoadConnection::Reply> LoadConnection::next_reply() {
  while (const auto frame = reader_.next()) {
    const std::uint64_t request = frame->header.request;
    Reply response;
    response.is_reply = frame->header.kind == wire::FrameKind::reply;
    if (!response.is_reply && frame->payload.size() >= sizeof response.error) {
      std::memcpy(&response.error, frame->payload.data(), sizeof response.error);
      const auto text = frame->payload.subspan(sizeof response.error);
      response.text = {reinterpret_cast<const char*>(text.data()), text.size()};
    }
    const bool is_mine = request >= oldest_ && request < next_ && planned_ns_[slot(request)] != unused;
    if (!is_mine) {
      if (!fatal_error_ && frame->header.kind != wire::FrameKind::reply)
        fatal_error_ = response.text.empty() ? "the node is stopping" : std::string(response.text);
      continue;
    }
    response.planned_ns = std::exchange(planned_ns_[slot(request)], unused);
    --in_flight_;
    while (oldest_ != next_ && planned_ns_[slot(oldest_)] == unused) ++oldest_;
    return response;
  }
  return std::nullopt;
}

}  // namespace lockstep
