// SPDX-License-Identifier: Apache-2.0
#include "bench/io_profiles/load.hpp"

#include <fmt/format.h>
#include <sys/prctl.h>

#include <cstring>
#include <queue>
#include <utility>

#include "bench/io_profiles/message.hpp"
#include "bench/load/protocol.hpp"
#include "bench/support/fatal.hpp"

namespace lockstep::bench {
namespace {

class EchoProtocol final : public Protocol {
 public:
  void encode(std::uint32_t slot, std::uint64_t index, std::string& out) override {
    const Message request = request_of(index);
    out.append(reinterpret_cast<const char*>(&request), sizeof request);
    pending_.emplace(slot, index);
  }

  std::size_t decode(std::string_view input, Slots& completed, std::string&) override {
    if (input.size() < message_bytes) return 0;
    if (pending_.empty()) fatal("received a reply without a matching request");
    const auto [slot, index] = pending_.front();
    pending_.pop();
    Message expected = request_of(index);
    expected.kind = MessageKind::reply;
    expected.digest = digest_of(expected);
    if (std::memcmp(input.data(), &expected, message_bytes) != 0)
      fatal(fmt::format("request {} got an incorrect reply", index));
    completed.push_back(slot);
    return message_bytes;
  }

 private:
  std::queue<std::pair<std::uint32_t, std::uint64_t>> pending_;  ///< Each unanswered request's ID and index.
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
               .reply_timeout_ns = 5'000'000'000},
      connections_(open_connections(options_, [](std::uint32_t) { return std::make_unique<EchoProtocol>(); })) {
  ::prctl(PR_SET_TIMERSLACK, 1);  // The default slack delays scheduled requests by up to 50 us.
}

LoadResult LoadClient::run(double seconds) {
  options_.duration_ns = static_cast<std::int64_t>(seconds * 1e9);
  return require_success(run_load_on(connections_, options_));
}

}  // namespace lockstep::bench
