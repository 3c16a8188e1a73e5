// SPDX-License-Identifier: Apache-2.0
#include "runtime/authentication/token_verifier.hpp"

#include <doctest/doctest.h>

#include <vector>

#include "base/testing/results.hpp"
#include "base/testing/skip.hpp"
#include "base/text_file.hpp"
#include "journal/testing/scratch_directory.hpp"
#include "runtime/authentication/credentials_file.hpp"
#include "runtime/testing/perimeter_fixture.hpp"
#include "runtime/testing/token_issuer.hpp"

namespace lockstep::token_verifier_test {

using namespace lockstep::testing;
using wire::FrameKind;
using wire::WireError;

constexpr std::int64_t second_ns = 1'000'000'000;
constexpr std::int64_t start_s = 1'800'000'000;

/// A node that takes the principal from `sub`, and also knows the token "seven". Its Now::real_ns is close to 0, as on
/// a member without cluster time. The verifier runs only when the test polls it.
struct SigningNode {
  std::shared_ptr<ClientAccess> open_access() const {
    REQUIRE(write_text_file(credentials, "7 " + token_id("seven"), 0600));
    REQUIRE(write_text_file(jwks, issuer.jwks(), 0600));
    return must(ClientAccess::open({.credentials = credentials, .issuers = {{jwks, issuer.rules("sub")}}}));
  }
  PerimeterFixture::Options options() {
    PerimeterFixture::Options made;
    made.perimeter.access = access.get();
    made.perimeter.tokens = &verifier.add_channel(0);
    return made;
  }
  [[nodiscard]] std::string token(std::int64_t valid_s = 100) const {
    return issuer.sign(issuer.claims("42", static_cast<double>(start_s + valid_s)));
  }
  int poll_verifier() { return verifier.do_work({.steady_ns = steady_ns}); }
  void advance(std::int64_t by_ns) { node.steady_ns = steady_ns += by_ns; }
  io::ConnectionId connect(const std::string& bytes) {
    const auto client = node.network.connect();
    node.send_and_poll(client, bytes, 3);
    return client;
  }
  std::vector<testing::ReadFrame> finish(io::ConnectionId client) {
    node.poll_times(2);
    node.execute_and_poll(2);
    return node.read(client);
  }
  io::ConnectionId log_in(const std::string& signed_token, std::uint32_t capabilities = wire::capability_sessions) {
    const auto client = connect(hello_with(signed_token, capabilities));
    poll_verifier();
    REQUIRE(finish(client).at(0).header.kind == FrameKind::hello_ok);
    return client;
  }

  ScratchDirectory scratch;
  std::string credentials = scratch.path() + "/credentials";
  std::string jwks = scratch.path() + "/jwks";
  TokenIssuer issuer;
  std::int64_t steady_ns = 0;
  std::shared_ptr<ClientAccess> access = open_access();
  TokenVerifier verifier{*access, test_hash_secret, [this] { return start_s * second_ns + steady_ns; }};
  PerimeterFixture node{options()};
};

TEST_CASE("a connection waits for the verifier with its input buffered, while other clients are served") {
  if (!require_signed_tokens()) return report_skip("the build has no libjose");
  SigningNode it;
  const auto waiting = it.connect(hello_with(it.token()) + deposit_frame(1));
  CHECK(it.finish(it.connect(hello_with("seven"))).at(0).header.kind == FrameKind::hello_ok);
  CHECK(it.finish(waiting).empty());
  CHECK(it.node.poll() == 0);
  CHECK(it.node.perimeter.deadline_ns() > it.steady_ns);
  CHECK_FALSE(it.node.perimeter.may_have_work());
  CHECK(it.verifier.may_have_work());
  CHECK(it.poll_verifier() == 1);
  CHECK(it.node.perimeter.may_have_work());
  const auto ok = it.finish(waiting).at(0).as<wire::HelloOk>();
  CHECK(ok.principal == first_user + 42);
  CHECK(it.finish(waiting).at(0).header.kind == FrameKind::reply);
}

TEST_CASE("a repeated hello is not verified again") {
  if (!require_signed_tokens()) return report_skip("the build has no libjose");
  SigningNode it;
  const std::string token = it.token();
  const auto client = it.log_in(token, 0);
  it.node.network.client_sends(client, hello_with(token, 0));
  CHECK(it.finish(client).at(0).header.kind == FrameKind::hello_ok);
  CHECK(it.poll_verifier() == 0);
}

TEST_CASE("an expiry ends only its connection, before the input of the same poll, even without cluster time") {
  if (!require_signed_tokens()) return report_skip("the build has no libjose");
  SigningNode it;
  const auto lasting = it.log_in(it.token(11));
  const auto expiring = it.log_in(it.token(10));
  it.advance(10 * second_ns - 1);
  it.node.send_and_poll(expiring, deposit_frame(1), 2);
  CHECK(it.node.perimeter.deadline_ns() == 10 * second_ns);
  it.advance(1);
  it.node.send_and_poll(expiring, deposit_frame(2), 2);
  CHECK(it.node.stamped() == 1);
  const auto frames = it.node.read(expiring);
  REQUIRE(frames.size() == 1);
  CHECK(frames[0].header.request == 0);
  CHECK(frames[0].error().code == WireError::token_expired);
  CHECK(it.finish(lasting).empty());
  CHECK(it.node.network.is_open(lasting));
  CHECK_FALSE(it.node.network.is_open(expiring));
}

TEST_CASE("a jump of cluster time expires a token at once") {
  if (!require_signed_tokens()) return report_skip("the build has no libjose");
  SigningNode it;
  const auto client = it.log_in(it.token(10));
  it.node.network.client_sends(client, deposit_frame(1));
  it.node.perimeter.do_work({.real_ns = (start_s + 10) * second_ns, .steady_ns = 0});
  CHECK(it.finish(client).at(0).error().code == WireError::token_expired);
  CHECK(it.node.stamped() == 0);
}

TEST_CASE("a token is rejected if it expires, or its key is removed, while the result is on its way") {
  if (!require_signed_tokens()) return report_skip("the build has no libjose");
  SigningNode it;
  const auto late = it.connect(hello_with(it.token(1)));
  it.poll_verifier();
  it.advance(second_ns);
  CHECK(it.finish(late).at(0).error().code == WireError::token_expired);
  const auto revoked = it.connect(hello_with(it.token()));
  it.poll_verifier();
  REQUIRE(write_text_file(it.jwks, TokenIssuer().jwks(), 0600));
  REQUIRE(it.access->reload_credentials());
  CHECK(it.finish(revoked).at(0).error().code == WireError::token_expired);
  CHECK(it.verifier.outcomes(Authentication::accepted) == 2);
}

TEST_CASE("removing a key ends its connections, even while the credentials file is invalid") {
  if (!require_signed_tokens()) return report_skip("the build has no libjose");
  SigningNode it;
  const auto client = it.log_in(it.token());
  const auto listed = it.log_in("seven");
  REQUIRE(write_text_file(it.credentials, "1000000000042 " + token_id("seven"), 0600));
  check_error(it.access->reload_credentials(), ErrorCode::usage, ":1: the principal must be below 1000000000000");
  CHECK(ClientAccess::open({.credentials = it.credentials}).has_value());
  CHECK(it.finish(client).empty());
  REQUIRE(write_text_file(it.jwks, TokenIssuer().jwks(), 0600));
  CHECK_FALSE(it.access->reload_credentials());
  CHECK(it.access->is_stale());
  CHECK(it.finish(client).at(0).error().code == WireError::unauthenticated);
  CHECK(it.node.network.is_open(listed));
}

TEST_CASE("the time to authenticate includes the wait for the verifier") {
  if (!require_signed_tokens()) return report_skip("the build has no libjose");
  SigningNode it;
  std::vector<io::ConnectionId> clients;
  for (int i = 0; i != 20; ++i) clients.push_back(it.connect(hello_with(it.token())));
  it.advance(Perimeter::Options().frame_timeout_ns);
  it.node.poll_times(3);
  for (const auto client : clients) CHECK_FALSE(it.node.network.is_open(client));
  // New connections reuse the slots, and must not get the results of the closed ones.
  const auto forger = it.connect(hello_with(TokenIssuer().sign(it.issuer.claims("42", start_s + 100))));
  while (it.poll_verifier() != 0) it.node.poll_times(2);
  CHECK(it.finish(forger).at(0).error().code == WireError::unauthenticated);
  CHECK(it.verifier.outcomes(Authentication::accepted) == TokenChannel::max_outstanding);
}

TEST_CASE("a flood of tokens from one address delays another address by only a few verifications") {
  if (!require_signed_tokens()) return report_skip("the build has no libjose");
  SigningNode it;
  TokenQueue queue(it.verifier.add_channel(0));
  std::vector<ClientIdentity> connections(200);
  const std::string largest(max_signed_token_bytes, '.');
  for (std::size_t i = 0; i != connections.size(); ++i) {
    connections[i] = ClientIdentity({.serial = i + 1, .source = i + 1 == connections.size() ? 1U : 2U});
    CHECK_FALSE(queue.verify(connections[i], largest));
    queue.submit();
  }
  std::vector<ClientIdentity*> order;
  for (; it.poll_verifier() != 0; queue.submit()) order.push_back(queue.next_verified());
  REQUIRE(order.size() == connections.size());
  CHECK(order[TokenChannel::max_outstanding] == &connections.back());
}

}  // namespace lockstep::token_verifier_test
