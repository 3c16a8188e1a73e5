// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Keeps the token of one Channel until a node rejects it or it is about to expire. While nodes reject the tokens, the
/// pauses between the calls of ClientSecurity::current_token double from 100 ms to 3.2 s. Not thread-safe.

#include <chrono>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "clients/cpp/backoff.hpp"
#include "clients/cpp/session.hpp"
#include "lockstep/client_types.hpp"

namespace lockstep::client {

/// Returns the claim `exp` of a JSON Web Token (RFC 7519) as Unix time, or nothing. Does not verify the token.
[[nodiscard]] std::optional<std::chrono::seconds> expiry_of_token(std::string_view token);

class TokenCache {
 public:
  /// `security` must outlive this object.
  TokenCache(const ClientSecurity& security, std::uint32_t jitter_seed) : security_(security), backoff_(jitter_seed) {}

  /// Calls the token function if that is due, and returns true in that case. Call before each attempt to connect.
  bool refresh(Instant now, std::chrono::seconds unix_time);
  /// Returns the earliest time for refresh().
  [[nodiscard]] Instant ready_at() const { return rejection_ ? ready_at_ : Instant{}; }
  /// Makes the next refresh() call the token function, without a pause.
  void invalidate() { renew_at_ = ready_at_ = {}; }
  [[nodiscard]] const std::string& token() const { return token_; }

  void on_accepted();
  /// Returns true if a node has ever accepted the current token. An operator may undo a later rejection.
  [[nodiscard]] bool was_accepted() const { return was_accepted_; }
  void on_rejected(const ClientError& error, bool is_handshake);
  /// Returns the error with which a node has rejected the current token, unless one has accepted it since.
  [[nodiscard]] const std::optional<ClientError>& rejection() const { return rejection_; }
  /// Returns the number of refresh() calls that have followed a rejection, since a token was last accepted.
  [[nodiscard]] int retries() const { return retries_; }
  /// Returns true if a node has asked for a new token although this one has not expired. That node probably lacks the
  /// signing key, for now.
  [[nodiscard]] bool awaits_key(Instant now) const;
  /// Returns false if no node will accept the current token.
  [[nodiscard]] bool is_worth_trying(Instant now) const;

 private:
  const ClientSecurity& security_;
  Backoff backoff_;
  std::string token_ = security_.token;
  Instant expires_at_;  // In the past if it is unknown.
  Instant renew_at_;
  Instant ready_at_;
  std::optional<ClientError> rejection_;
  bool was_accepted_ = false;
  bool was_rejected_in_handshake_ = false;
  int retries_ = 0;
};

}  // namespace lockstep::client
