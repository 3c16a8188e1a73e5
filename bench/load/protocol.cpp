// SPDX-License-Identifier: Apache-2.0
#include "bench/load/protocol.hpp"

#include <fmt/format.h>

#include <array>
#include <chrono>
#include <optional>
#include <span>
#include <utility>

#include "bench/support/fatal.hpp"
#include "clients/cpp/socket.hpp"

namespace lockstep::bench {
namespace {

class ProtocolAdapter final : public LoadAdapter {
 public:
  ProtocolAdapter(client::ClientSocket socket, std::unique_ptr<Protocol> protocol, std::uint32_t depth)
      : socket_(std::move(socket)), protocol_(std::move(protocol)), planned_ns_(depth) {
    for (std::uint32_t slot = depth; slot-- > 0;) free_.push_back(slot);
  }

  void handshake(client::Deadline deadline) {
    protocol_->start_handshake(output_);
    while (!flush() || !protocol_->is_ready()) {
      if (error_ || !socket_.wait(!output_.empty(), deadline))
        fatal(fmt::format("handshake failed: {}", error_.value_or("timed out")));
      receive();
      decode();
    }
  }

  bool can_send() const override { return !error_ && !free_.empty(); }

  void send(std::uint64_t index, std::int64_t planned_ns) override {
    planned_ns_[free_.back()] = planned_ns;
    protocol_->encode(free_.back(), index, output_);
    free_.pop_back();
  }

  bool flush() override {
    while (!error_ && !output_.empty()) {
      const auto written = socket_.write(std::as_bytes(std::span(output_)));
      if (!written)
        error_ = written.error();
      else if (*written == 0)
        return false;
      else
        output_.erase(0, *written);
    }
    return true;
  }

  void receive() override {
    std::array<char, 1U << 16U> buffer;
    if (const auto bytes = socket_.read(std::as_writable_bytes(std::span(buffer))))
      input_.append(buffer.data(), *bytes);
    else
      error_ = bytes.error();
  }

  std::optional<LoadReply> next_reply() override {
    if (completed_.empty()) decode();
    if (completed_.empty()) return std::nullopt;
    const std::uint32_t slot = completed_.back();
    completed_.pop_back();
    if (slot >= planned_ns_.size() || !planned_ns_[slot]) fatal("received a reply without a matching request");
    free_.push_back(slot);
    return LoadReply{*std::exchange(planned_ns_[slot], std::nullopt)};
  }

  std::uint32_t in_flight() const override { return static_cast<std::uint32_t>(planned_ns_.size() - free_.size()); }
  int descriptor() const override { return socket_.descriptor(); }
  std::optional<std::string_view> close_reason() const override { return error_; }

 private:
  void decode() {
    std::string_view rest = input_;
    while (!rest.empty()) {
      const std::size_t consumed = protocol_->decode(rest, completed_, output_);
      if (consumed == 0) break;
      rest.remove_prefix(consumed);
    }
    input_.erase(0, input_.size() - rest.size());
  }

  client::ClientSocket socket_;
  std::unique_ptr<Protocol> protocol_;
  std::vector<std::optional<std::int64_t>> planned_ns_;  ///< Scheduled send time by request ID; empty for a free ID.
  Protocol::Slots free_;
  Protocol::Slots completed_;
  std::string input_;
  std::string output_;
  std::optional<std::string> error_;
};

}  // namespace

LoadAdapters open_connections(const LoadOptions& options, const ProtocolFactory& protocol) {
  const client::Deadline deadline =
      std::chrono::steady_clock::now() + std::chrono::nanoseconds(options.reply_timeout_ns);
  LoadAdapters connections;
  for (std::uint32_t i = 0; i != options.connections; ++i) {
    auto socket = client::ClientSocket::connect(options.host, options.port, deadline);
    if (!socket) fatal(socket.error());
    auto adapter = std::make_unique<ProtocolAdapter>(std::move(*socket), protocol(i), options.depth);
    adapter->handshake(deadline);
    connections.push_back(std::move(adapter));
  }
  return connections;
}

LoadResult require_success(Result<LoadResult> run) {
  LoadResult result = or_exit(std::move(run));
  if (!result.complete() || result.replied != result.sent)
    fatal(fmt::format("load failed after {} successful requests: {} {}", result.replied, result.ended_by,
                      result.first_error));
  return result;
}

}  // namespace lockstep::bench
