// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/command_client.hpp"

#include <algorithm>
#include <chrono>
#include <string>
#include <utility>
#include <vector>

#include "base/error.hpp"
#include "clients/cpp/core.hpp"
#include "tools/cli/progress.hpp"

namespace lockstep {
namespace {

/// Runs the client until `is_done` returns true, or until `deadline`. Reports the problems of `channel` meanwhile.
void run_client(client::Core& core, const client::Channel& channel, WaitNotice& notice, client::Instant deadline,
                const auto& is_done) {
  constexpr std::chrono::milliseconds notice_interval(500);
  while (!is_done()) {
    const client::Instant now = std::chrono::steady_clock::now();
    core.process(now);
    if (is_done() || now >= deadline) return;

    const std::string problems = channel.problems();
    notice.update(problems);
    core.wait(problems.empty() ? deadline : std::min(deadline, now + notice_interval));
  }
}

/// Any member completes a handshake without a session. The client thus learns its cluster before a redirect.
ClientResult<void> await_handshake(client::Core& core, WaitNotice& notice, client::Instant began_at) {
  const client::Channel& channel = core.requests().channel();
  const client::Instant deadline = client::deadline_after(began_at, core.shared().options.request_timeout);
  run_client(core, channel, notice, deadline, [&] { return !channel.awaits_first_handshake(); });
  if (channel.handshakes() == 0) return std::unexpected(channel.connect_error());
  return {};
}

}  // namespace

ClientResult<CommandClient> CommandClient::create(const ClientOptions& options) {
  return CommandClient(std::make_shared<client::Core>(LOCKSTEP_TRY(client::prepare_channels(options))));
}

ClientResult<Reply> CommandClient::ask(wire::FrameHeader header, const Address& actor,
                                       std::span<const std::byte> payload) {
  const client::Instant began_at = std::chrono::steady_clock::now();
  WaitNotice notice;
  LOCKSTEP_TRY(await_handshake(*core_, notice, began_at));

  client::RequestChannel& requests = core_->requests();
  std::vector<std::byte> scratch;
  payload = client::address_frame(header, actor, payload, scratch);
  LOCKSTEP_TRY(requests.send(header, payload, began_at));
  run_client(*core_, requests.channel(), notice, client::Instant::max(), [&] { return requests.has_completion(); });
  return std::move(requests.next_completion()->result);
}

ClientResult<void> CommandClient::subscribe(wire::FrameHeader header, const Address& actor,
                                            std::span<const std::byte> payload, const SubscriptionStart& start) {
  const client::Instant began_at = std::chrono::steady_clock::now();
  WaitNotice notice;
  LOCKSTEP_TRY(await_handshake(*core_, notice, began_at));

  std::vector<std::byte> scratch;
  payload = client::address_frame(header, actor, payload, scratch);
  LOCKSTEP_TRY(core_->subscriber().add(header, payload, start, began_at));
  return {};
}

SubscriptionItem CommandClient::next_item() {
  client::Subscriber& subscriber = core_->subscriber();
  WaitNotice notice;
  for (;;) {
    run_client(*core_, subscriber.channel(), notice, client::Instant::max(), [&] { return subscriber.has_item(); });
    SubscriptionItem item = std::move(*subscriber.next_item());
    if (item.kind != SubscriptionItem::Kind::start) return item;
  }
}

}  // namespace lockstep
