// SPDX-License-Identifier: Apache-2.0
#include "runtime/authentication/token_verifier.hpp"

#include <cstring>
#include <span>

#include "lockstep/detail/assert.hpp"
#include "runtime/authentication/client_access.hpp"

namespace lockstep {

TokenChannel& TokenVerifier::add_channel(std::int64_t steady_ns) {
  TokenChannel& channel = channels_.emplace_back();
  channel.time_offset_ns.store(read_time_() - steady_ns, std::memory_order_relaxed);
  return channel;
}

int TokenVerifier::do_work(const Now& now) {
  constexpr std::int64_t time_interval_ns = 1'000'000'000;
  if (now.steady_ns < deadline_ns_ && !may_have_work()) return 0;
  deadline_ns_ = now.steady_ns + time_interval_ns;
  const std::int64_t time_ns = read_time_();
  for (TokenChannel& channel : channels_)
    channel.time_offset_ns.store(time_ns - now.steady_ns, std::memory_order_relaxed);
  int done = 0;
  for (TokenChannel& channel : channels_) {
    if (channel.tokens.peek().empty()) continue;
    verify_next(channel, time_ns);
    ++done;
  }
  return done;
}

void TokenVerifier::verify_next(TokenChannel& channel, std::int64_t time_ns) {
  const std::span<const std::byte> frame = channel.tokens.peek();
  const std::span<const std::byte> token = frame.subspan(sizeof(std::uint64_t));
  TokenChannel::Result result;
  std::memcpy(&result.serial, frame.data(), sizeof result.serial);
  result.token = access_.verify({reinterpret_cast<const char*>(token.data()), token.size()}, time_ns, hash_secret_);
  outcomes_[std::to_underlying(result.token.outcome)].add();
  channel.tokens.release();
  channel.tokens.flush();
  const std::span<std::byte> space = channel.results.claim(sizeof result);
  LOCKSTEP_ASSERT(!space.empty(), "the ring must have room for the result of each outstanding token");
  std::memcpy(space.data(), &result, sizeof result);
  channel.results.publish();
}

bool TokenVerifier::may_have_work() const {
  return std::ranges::any_of(channels_, [](const TokenChannel& channel) { return channel.tokens.has_frames(); });
}

std::optional<VerifiedToken> TokenQueue::verify(ClientIdentity& client, std::string_view token) {
  if (const auto known = attempts_.find(client.origin().serial); known != attempts_.end()) {
    if (!known->second.result) return std::nullopt;
    const Attempt finished = std::move(attempts_.extract(known).mapped());
    if (finished.token == token) return finished.result;
  }

  const auto added = attempts_.emplace(client.origin().serial, Attempt{&client, std::string(token)}).first;
  waiting_.push(added->second, {.hash = client.origin().source});
  return std::nullopt;
}

void TokenQueue::forget(const ClientIdentity& client) {
  const auto attempt = attempts_.find(client.origin().serial);
  if (attempt == attempts_.end()) return;
  if (attempt->second.turn.is_queued()) waiting_.remove(attempt->second);
  attempts_.erase(attempt);
}

ClientIdentity* TokenQueue::next_verified() {
  for (auto frame = channel_.results.peek(); !frame.empty(); frame = channel_.results.peek()) {
    TokenChannel::Result result;
    std::memcpy(&result, frame.data(), sizeof result);
    channel_.results.release();
    channel_.results.flush();
    --outstanding_;
    const auto attempt = attempts_.find(result.serial);
    if (attempt == attempts_.end()) continue;
    attempt->second.result = result.token;
    return attempt->second.client;
  }
  return nullptr;
}

int TokenQueue::submit() {
  int submitted = 0;
  for (; can_submit(); ++submitted) {
    waiting_.change_client();
    Attempt& attempt = waiting_.front();
    waiting_.remove(attempt);

    const std::uint64_t serial = attempt.client->origin().serial;
    const std::string& token = attempt.token;
    const std::span<std::byte> space = channel_.tokens.claim(sizeof serial + token.size());
    LOCKSTEP_ASSERT(!space.empty(), "the ring must have room for each outstanding token");
    std::memcpy(space.data(), &serial, sizeof serial);
    std::memcpy(space.data() + sizeof serial, token.data(), token.size());
    ++outstanding_;
  }
  channel_.tokens.publish();
  return submitted;
}

}  // namespace lockstep
