// SPDX-License-Identifier: Apache-2.0
#include "tools/load/load.hpp"

#include <arpa/inet.h>
#include <doctest/doctest.h>
#include <sys/socket.h>
#include <unistd.h>

#include <chrono>
#include <limits>
#include <nlohmann/json.hpp>
#include <thread>
#include <vector>

#include "base/descriptor.hpp"
#include "base/testing/results.hpp"
#include "runtime/testing/served_fixture.hpp"

namespace lockstep::load_test {

using namespace lockstep::testing;

/// Generates deposits. One in `rejected_every` targets an unknown actor type.
class Deposits final : public lockstep::Workload {
 public:
  explicit Deposits(std::uint64_t rejected_every = 0) : builder_(1024), rejected_every_(rejected_every) {}
  LoadRequest make(std::uint64_t index) override {
    LoadRequest request;
    const bool rejected = rejected_every_ != 0 && index % rejected_every_ == 0;
    request.to = {rejected ? 1 : teller_type, 0, index % 64};
    request.message_type = message_id<Deposit>;
    request.payload = builder_.encode<Deposit>(index, std::int64_t{1});
    return request;
  }

 private:
  MessageBuilder builder_;
  std::uint64_t rejected_every_;
};

WorkloadFactory deposits(std::uint64_t rejected_every = 0) {
  return [=](std::uint32_t) { return std::make_unique<Deposits>(rejected_every); };
}

/// Returns the error from run_load() when the server responds to each handshake with `reply`.
Error rejection_after(const std::string& reply) {
  const int listener = ::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
  sockaddr_in at{};
  at.sin_family = AF_INET;
  at.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  socklen_t bytes = sizeof at;
  REQUIRE(::bind(listener, reinterpret_cast<const sockaddr*>(&at), sizeof at) == 0);
  REQUIRE(::listen(listener, 1) == 0);
  REQUIRE(::getsockname(listener, reinterpret_cast<sockaddr*>(&at), &bytes) == 0);
  std::vector<Descriptor> connections;
  std::thread peer([&] {
    while (connections.emplace_back(::accept(listener, nullptr, nullptr)).is_open())
      static_cast<void>(::send(connections.back().get(), reply.data(), reply.size(), MSG_NOSIGNAL));
  });
  LoadOptions options;
  options.port = ntohs(at.sin_port);
  options.connections = 1;
  options.connect_timeout = std::chrono::milliseconds(500);
  const auto result = run_load(options, deposits());
  ::shutdown(listener, SHUT_RDWR);  // Ends accept().
  peer.join();
  ::close(listener);
  REQUIRE_FALSE(result.has_value());
  return result.error();
}

std::string error_frame(wire::WireError code, const std::string& text) {
  wire::FrameHeader header;
  header.kind = wire::FrameKind::error;
  header.length = static_cast<std::uint32_t>(sizeof(wire::ErrorBody) + text.size());
  const wire::ErrorBody body{code, 0};
  std::string frame(reinterpret_cast<const char*>(&header), sizeof header);
  return frame.append(reinterpret_cast<const char*>(&body), sizeof body).append(text);
}

TEST_CASE("handshake errors distinguish a busy node from an incompatible server") {
  const Error later = rejection_after(error_frame(wire::WireError::overload, "try again later"));
  CHECK(later.code == ErrorCode::busy);
  CHECK(later.message.find("answered: try again later") != std::string::npos);
  const Error never = rejection_after(error_frame(wire::WireError::version, "no version in common"));
  CHECK(never.code == ErrorCode::incompatible);
  wire::FrameHeader goodbye;
  goodbye.kind = wire::FrameKind::goodbye;
  const std::string frame(reinterpret_cast<const char*>(&goodbye), sizeof goodbye);
  CHECK(rejection_after(frame).code == ErrorCode::busy);
  const Error other_protocol = rejection_after(std::string(sizeof goodbye, '\0'));
  CHECK(other_protocol.code == ErrorCode::incompatible);
  CHECK(other_protocol.message.find("not a lockstep node") != std::string::npos);
}

/// A running node and load options that point at it.
struct Served {
  Served() { options.port = node.port(); }
  ServedFixture node;
  LoadOptions options;
};

TEST_CASE_FIXTURE(Served, "a run without a target rate sends each request once and excludes warm-up from latency") {
  options.requests = 10'000;
  options.connections = 5;
  options.threads = 2;
  options.depth = 16;
  options.warmup = 1'000;
  const auto result = must(run_load(options, deposits()));
  CHECK(result.sent == 10'000);
  CHECK(result.replied == 10'000);
  CHECK(result.lost == 0);
  CHECK(result.latency_ns.count() == 9'000);
  CHECK(result.rate() > 0);
}

TEST_CASE_FIXTURE(Served, "the load generator does not exceed the target rate") {
  options.requests = 200;
  options.rate = 2'000;
  options.connections = 4;
  const auto result = must(run_load(options, deposits()));
  CHECK(result.replied == 200);
  CHECK(result.elapsed_ns >= 199 * 500'000);  // The last request is due after 99.5 ms.
}

TEST_CASE_FIXTURE(Served, "reported latency includes the time a request waits to be sent while the node is stalled") {
  options.requests = 400;
  options.rate = 4'000;  // The 400 requests are scheduled over 100 ms.
  options.connections = 1;
  options.depth = 1;  // Later requests must wait in the client until the stalled one is answered.
  node.set_silent(true);
  std::thread end_of_stall([&] {
    node.await_requests(1);
    std::this_thread::sleep_for(std::chrono::milliseconds(60));
    node.set_silent(false);
  });
  const auto result = run_load(options, deposits());
  end_of_stall.join();
  REQUIRE(result.has_value());
  CHECK(result->replied == 400);
  CHECK(result->latency_ns.percentile(75) > 1'000'000);
}

TEST_CASE_FIXTURE(Served, "the load generator counts rejected requests separately from successful ones") {
  options.requests = 1'000;
  const auto result = must(run_load(options, deposits(10)));
  CHECK(result.rejected == 100);
  CHECK(result.replied == 900);
  CHECK(result.complete());
  CHECK(result.first_error.find("does not accept this message") != std::string::npos);
  const auto report = nlohmann::json::parse(load_json(options, result));
  CHECK(report["schema"] == "lockstep.bench/1");
  CHECK(report["rejected"] == 100);
  CHECK(report["unsent"] == 0);
  CHECK(report["latency_ns"]["p99.99"].get<std::uint64_t>() >= report["latency_ns"]["p50"].get<std::uint64_t>());
  CHECK(load_text(options, result).find("p99.9") != std::string::npos);
}

TEST_CASE("requests in flight when the node stops are counted as lost") {
  ServedFixture node;
  node.set_silent(true);
  LoadOptions options;
  options.port = node.port();
  options.requests = 100;
  options.connections = 2;
  options.depth = 8;
  options.connect_timeout = std::chrono::seconds(1);
  std::thread stopper([&] {
    node.await_requests(16);
    node.stop();
  });
  const auto result = run_load(options, deposits());
  stopper.join();
  REQUIRE(result.has_value());
  CHECK(result->sent == 16);
  CHECK(result->lost == 16);
  CHECK(result->replied == 0);
  CHECK(result->unsent == 84);
  CHECK(result->disconnected);
  CHECK_FALSE(result->complete());
  CHECK_FALSE(result->ended_by.empty());
  const std::string text = load_text(options, *result);
  CHECK(text.find("100 requests, 0 succeeded, 0 rejected, 0 trapped, 16 lost and 84 never sent") != std::string::npos);
  CHECK(nlohmann::json::parse(load_json(options, *result))["unsent"] == 84);
}

TEST_CASE_FIXTURE(Served, "the reply timeout runs only while requests are in flight") {
  options.requests = 3;
  options.connections = 1;
  options.rate = 4;  // One request every 250 ms.
  options.reply_timeout_ns = 100'000'000;
  const auto patient = must(run_load(options, deposits()));
  CHECK(patient.replied == 3);
  CHECK(patient.complete());
  node.set_silent(true);
  const auto silent = must(run_load(options, deposits()));
  CHECK(silent.lost == 1);
  CHECK(silent.unsent == 2);
  CHECK_FALSE(silent.disconnected);
  CHECK(silent.ended_by == "no reply within 0.1 s");
}

TEST_CASE("run_load fails on invalid options or an unreachable address") {
  LoadOptions options;
  options.connections = 0;
  CHECK(run_load(options, deposits()).error().code == ErrorCode::usage);
  options.connections = 1;
  for (const double rate : {-1.0, std::numeric_limits<double>::quiet_NaN(), std::numeric_limits<double>::infinity()}) {
    options.rate = rate;
    CHECK(run_load(options, deposits()).error().code == ErrorCode::usage);
  }
  options.rate = 0;
  options.port = 1;
  options.connect_timeout = std::chrono::milliseconds(50);
  CHECK(must_fail(run_load(options, deposits())).message.contains("127.0.0.1:1"));
}

}  // namespace lockstep::load_test
