// SPDX-License-Identifier: Apache-2.0
#include "clients/cpp/token_cache.hpp"

#include <algorithm>
#include <utility>

#include "base/text.hpp"

namespace lockstep::client {
namespace {

/// Decodes base64url (RFC 4648) up to the first other character.
std::string decode_token_part(std::string_view text) {
  constexpr std::string_view digits = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
  std::string bytes;
  std::size_t value = 0;
  unsigned bits = 0;
  for (const char digit : text.substr(0, text.find_first_not_of(digits))) {
    value = value << 6U | digits.find(digit);
    bits += 6;
    if (bits < 8) continue;
    bits -= 8;
    bytes += static_cast<char>(value >> bits);
  }
  return bytes;
}

}  // namespace

// The C library has no JSON parser. A wrong result only changes when the client asks for a token.
std::optional<std::chrono::seconds> expiry_of_token(std::string_view token) {
  constexpr std::string_view name = R"("exp":)";
  if (std::ranges::count(token, '.') != 2) return std::nullopt;
  std::string claims = decode_token_part(token.substr(token.find('.') + 1));
  std::erase(claims, ' ');
  if (!claims.contains(name)) return std::nullopt;
  const std::string_view value = std::string_view(claims).substr(claims.find(name) + name.size());
  const auto seconds = parse_decimal<std::uint32_t>(value.substr(0, value.find_first_not_of("0123456789")));
  if (!seconds) return std::nullopt;
  return std::chrono::seconds(*seconds);
}

bool TokenCache::refresh(Instant now, std::chrono::seconds unix_time) {
  using namespace std::chrono_literals;
  if (!rejection_ && now < renew_at_) return false;
  if (rejection_) {
    ready_at_ = now + backoff_.jitter(100ms * (1 << std::min(retries_, 5)));
    ++retries_;
  }
  std::string next = security_.current_token ? security_.current_token() : "";
  if (!next.empty() && next != token_) {
    token_ = std::move(next);
    was_accepted_ = false;
    rejection_.reset();
  }
  const Instant::duration life = expiry_of_token(token_).value_or(unix_time) - unix_time;
  expires_at_ = now + life;
  // If a new token seems to have expired, this host's clock may be wrong. Only a node can tell.
  renew_at_ = life > 1s ? expires_at_ - std::min<Instant::duration>(life / 10, 30s) : Instant::max();
  if (token_.empty()) renew_at_ = now;
  return true;
}

void TokenCache::on_accepted() {
  was_accepted_ = true;
  rejection_.reset();
  retries_ = 0;
}

void TokenCache::on_rejected(const ClientError& error, bool is_handshake) {
  rejection_ = error;
  // A failed write may have replaced the node's error.
  if (error.code != wire::WireError::unauthenticated) rejection_->code = wire::WireError::token_expired;
  was_rejected_in_handshake_ = is_handshake;
}

bool TokenCache::awaits_key(Instant now) const {
  return rejection_ && rejection_->code == wire::WireError::token_expired && was_rejected_in_handshake_ &&
         now < expires_at_;
}

bool TokenCache::is_worth_trying(Instant now) const {
  if (!rejection_ || awaits_key(now)) return true;
  const bool has_expired = rejection_->code == wire::WireError::token_expired && !was_rejected_in_handshake_;
  return security_.current_token && !has_expired;
}

}  // namespace lockstep::client
