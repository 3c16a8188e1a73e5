// SPDX-License-Identifier: Apache-2.0
#include "bench/io_profiles/load.hpp"

#include <fmt/format.h>
#include <sys/prctl.h>

#include <array>
#include <chrono>
#include <cstring>
#include <memory>
#include <optional>
#include <queue>
#include <span>
#include <string_view>
#include <utility>

#include "bench/io_profiles/message.hpp"
#include "bench/support/fatal.hpp"
#include "clients/cpp/socket.hpp"

namespace lockstep::bench {
namespace {

/// One connection to the service, which answers in order.
class EchoAdapter final : public LoadAdapter {
 public:
  EchoAdapter(client::ClientSocket socket, std::uint32_t depth) : socket_(std::move(socket)), depth_(depth) {}

  bool can_send() const override { return !error_ && pending_.size() < depth_; }

  void send(std::uint64_t index, std::int64_t planned_ns) override {
    const Message request = request_of(index);
    output_.append(reinterpret_cast<const char*>(&request), sizeof request);
    pending_.emplace(index, planned_ns);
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
    input_.erase(0, std::exchange(consumed_, 0));
    std::array<char, 1U << 16U> buffer;
    if (const auto bytes = socket_.read(std::as_writable_bytes(std::span(buffer))))
      input_.append(buffer.data(), *bytes);
    else
      error_ = bytes.error();
  }

  std::optional<LoadReply> next_reply() override {
    if (input_.size() - consumed_ < message_bytes) return std::nullopt;
    if (pending_.empty()) fatal("received a reply without a matching request");
    const auto [index, planned_ns] = pending_.front();
    pending_.pop();
    Message expected = request_of(index);
    expected.kind = MessageKind::reply;
    expected.digest = digest_of(expected);
    if (std::memcmp(input_.data() + consumed_, &expected, message_bytes) != 0)
      fatal(fmt::format("request {} got an incorrect reply", index));
    consumed_ += message_bytes;
    return LoadReply{planned_ns};
  }

  std::uint32_t in_flight() const override { return static_cast<std::uint32_t>(pending_.size()); }
  int descriptor() const override { return socket_.descriptor(); }
  std::optional<std::string_view> close_reason() const override { return error_; }

 private:
  client::ClientSocket socket_;
  std::uint32_t depth_;
  std::queue<std::pair<std::uint64_t, std::int64_t>> pending_;  ///< Each unanswered request's index and scheduled time.
  std::string input_;
  std::size_t consumed_ = 0;  ///< Bytes at the start of `input_` that next_reply() has returned.
  std::string output_;
  std::optional<std::string> error_;
};

std::string with_commas(std::uint64_t number) {
  std::string text = fmt::format("{}", number);
  for (std::size_t at = text.size(); at > 3;) text.insert(at -= 3, 1, ',');
  return text;
}

}  // namespace

std::string load_name(const Load& load) {
  const std::string work = load.work_ns == 0 ? "no work" : fmt::format("{} us of work", load.work_ns / 1000);
  const std::string pace =
      load.rate == 0 ? "closed loop" : fmt::format("{}/s", with_commas(static_cast<std::uint64_t>(load.rate)));
  return fmt::format("{} x {}, {}, {}", load.connections, load.depth, work, pace);
}

LoadClient::LoadClient(std::uint16_t port, const Load& load)
    : options_{.port = port,
               .requests = UINT64_MAX,
               .rate = load.rate,
               .connections = load.connections,
               .depth = load.depth,
               .reply_timeout_ns = 5'000'000'000} {
  const client::Deadline deadline =
      std::chrono::steady_clock::now() + std::chrono::nanoseconds(options_.reply_timeout_ns);
  for (std::uint32_t i = 0; i != load.connections; ++i) {
    auto socket = client::ClientSocket::connect(options_.host, port, deadline);
    if (!socket) fatal(socket.error());
    connections_.push_back(std::make_unique<EchoAdapter>(std::move(*socket), load.depth));
  }
  ::prctl(PR_SET_TIMERSLACK, 1);  // The default slack delays scheduled requests by up to 50 us.
}

LoadResult LoadClient::run(double seconds) {
  options_.duration_ns = static_cast<std::int64_t>(seconds * 1e9);
  LoadResult result = or_exit(run_load_on(connections_, options_));
  if (!result.complete() || result.replied != result.sent)
    fatal(fmt::format("load failed after {} successful requests: {} {}", result.replied, result.ended_by,
                      result.first_error));
  return result;
}

}  // namespace lockstep::bench
