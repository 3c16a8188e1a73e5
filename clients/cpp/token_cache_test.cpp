// SPDX-License-Identifier: Apache-2.0
#include "clients/cpp/token_cache.hpp"

#include <doctest/doctest.h>

#include <string>

namespace lockstep::client::token_cache_test {

using namespace std::chrono_literals;

struct Fixture {
  /// Tries to connect as often as the cache allows, for `duration`. Unix time starts at 0.
  void run(Instant::duration duration, bool is_rejected = false) {
    for (const Instant end = now + duration; now < end; now += 10ms) {
      if (now < cache.ready_at()) continue;
      cache.refresh(now, std::chrono::floor<std::chrono::seconds>(now.time_since_epoch()));
      if (is_rejected) cache.on_rejected({.code = wire::WireError::token_expired}, /*is_handshake=*/true);
    }
  }

  std::string token = "e30.eyJleHAiOiAxMDAuNX0.x";  // {"exp": 100.5}
  int calls = 0;
  ClientSecurity security{.current_token = [this] {
    ++calls;
    return token;
  }};
  TokenCache cache{security, 1};
  Instant now;
};

TEST_CASE_FIXTURE(Fixture, "a signed token is kept until it is about to expire") {
  run(89s);
  CHECK(calls == 1);
  run(2s);
  CHECK(calls == 2);
  run(100s);
  CHECK(calls == 3);
}

TEST_CASE_FIXTURE(Fixture, "a token without an expiry is kept until it is rejected") {
  token = "not.a.token";
  run(200s);
  CHECK(calls == 1);
  cache.on_rejected({.code = wire::WireError::token_expired}, /*is_handshake=*/false);
  CHECK_FALSE(cache.is_worth_trying(now));
  token = "new";
  run(10ms);
  CHECK(cache.token() == "new");
  CHECK(cache.is_worth_trying(now));
}

TEST_CASE_FIXTURE(Fixture, "a token whose key is unknown is tried again, at intervals of seconds") {
  run(10s, /*is_rejected=*/true);
  calls = 0;
  run(32s, /*is_rejected=*/true);
  CHECK(calls >= 10);
  CHECK(calls <= 20);
  security.current_token = nullptr;
  CHECK(cache.is_worth_trying(now));
  CHECK_FALSE(cache.is_worth_trying(now + 60s));
}

}  // namespace lockstep::client::token_cache_test
