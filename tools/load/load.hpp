// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Load generator with its own threads. It uses the native protocol, or any other through a LoadAdapter.
///
/// With a rate, it runs an open loop: request n is scheduled at start + n / rate, and latency is measured from that
/// time. This avoids coordinated omission (https://www.youtube.com/watch?v=lJ8ydIuPFeU).
///
/// With rate 0, it runs a closed loop: each connection keeps `depth` requests in flight, timed from when they are sent.
/// Use this mode to measure throughput, not latency.
///
/// If a member of a cluster closes a connection, the generator resumes the session on the leader. The unanswered
/// requests keep their scheduled times, so their latencies include the outage.

#include <chrono>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/error.hpp"
#include "base/histogram.hpp"
#include "lockstep/address.hpp"
#include "lockstep/client_types.hpp"
#include "lockstep/wire.hpp"

namespace lockstep {

struct LoadReply {
  enum class Status : std::uint8_t { ok, refused, rejected, trapped };

  std::int64_t planned_ns = 0;  ///< The request's scheduled send time, as passed to send().
  Status status = Status::ok;
  std::string_view error = {};  ///< Error message, if any. Valid until the next call to the adapter.
};

/// The interface between the load generator and one non-blocking connection. The generator schedules and times
/// requests. The adapter implements the protocol. Only one thread uses an adapter during a run.
class LoadAdapter {
 public:
  virtual ~LoadAdapter() = default;

  [[nodiscard]] virtual bool can_send() const = 0;
  /// Encodes request number `index` into the output buffer, which flush() writes. Requires can_send().
  virtual void send(std::uint64_t index, std::int64_t planned_ns) = 0;
  /// Writes any buffered output. Returns false if some remains.
  virtual bool flush() = 0;

  /// Reads available bytes. Call next_reply() to parse them.
  virtual void receive() = 0;
  [[nodiscard]] virtual std::optional<LoadReply> next_reply() = 0;

  [[nodiscard]] virtual std::uint32_t in_flight() const = 0;
  [[nodiscard]] virtual int descriptor() const = 0;
  /// Returns why the connection closed, or nullopt while it is open.
  [[nodiscard]] virtual std::optional<std::string_view> close_reason() const = 0;
  /// Replaces a closed connection, and keeps its requests in flight. May block. Returns true on success, after which
  /// descriptor() is a new descriptor.
  [[nodiscard]] virtual bool reopen() { return false; }
  /// Closes a connection on which the server is silent, if reopen() can replace it.
  virtual void leave_silent_server() {}
  /// Describes why the server has not answered the requests in flight, or returns "".
  [[nodiscard]] virtual std::string_view problem() const { return {}; }
};
using LoadAdapters = std::vector<std::unique_ptr<LoadAdapter>>;

/// A generated request. `payload` is valid until the next make() call.
struct LoadRequest {
  wire::FrameKind kind = wire::FrameKind::request;
  Address to;
  std::uint32_t message_type = 0;
  std::span<const std::byte> payload;
};

/// Generates requests. Each thread has its own instance.
class Workload {
 public:
  virtual ~Workload() = default;
  /// Builds request `index`. Indexes start at 0 and are unique across threads.
  [[nodiscard]] virtual LoadRequest make(std::uint64_t index) = 0;
};
using WorkloadFactory = std::function<std::unique_ptr<Workload>(std::uint32_t thread)>;

struct LoadOptions {
  static constexpr std::uint64_t unlimited = UINT64_MAX;

  std::string host = "127.0.0.1";
  std::uint16_t port = 0;
  std::uint64_t requests = 100'000;  ///< May be `unlimited` if there is a duration.
  double rate = 0;                   ///< Total requests per second, or 0 to send as fast as replies arrive.
  std::uint32_t connections = 16;
  std::uint32_t depth = 64;                        ///< In-flight request limit per connection. The node may lower it.
  std::uint32_t threads = 1;                       ///< Connections are divided among the threads.
  std::uint64_t warmup = 0;                        ///< Initial requests excluded from measurement.
  std::int64_t reply_timeout_ns = 30'000'000'000;  ///< The run ends after this long without a reply.
  std::int64_t duration_ns = INT64_MAX;            ///< No request is scheduled after this long.
  std::chrono::milliseconds connect_timeout{20'000};  ///< Limits each search for the leader.
  ClientSecurity security = {};
  std::vector<NodeAddress> others = {};  ///< Members to try if `host` is unreachable or is not the leader.
  bool discover = true;                  ///< Also try the addresses that the members report.
  bool spin = false;                     ///< Poll for replies instead of sleeping.
  /// Gets the reason for each retry, and "" once a reply has ended the wait. Any of the run's threads may call it.
  std::function<void(std::string_view problem)> on_wait = [](std::string_view) {};
};

/// The replies and errors that arrived during one interval of a run, excluding those of the warm-up.
struct LoadInterval {
  static constexpr std::int64_t length_ns = 100'000'000;

  std::uint64_t replies = 0;
  std::uint64_t total_latency_ns = 0;
  std::uint64_t max_latency_ns = 0;

  void merge(const LoadInterval& other);
};

struct LoadResult {
  std::uint64_t sent = 0;
  std::uint64_t replied = 0;  ///< Replies of the application, including its refusals.
  std::uint64_t refused = 0;
  std::uint64_t rejected = 0;
  std::uint64_t trapped = 0;
  std::uint64_t lost = 0;       ///< Requests that got no reply before a disconnect or timeout.
  std::uint64_t unsent = 0;     ///< Requests never sent because of a disconnect or timeout.
  std::int64_t elapsed_ns = 0;  ///< Time from the first request after warm-up to the last reply.
  Histogram latency_ns;         ///< Time from each request's scheduled send to its reply.
  bool disconnected = false;    ///< A connection closed before finishing its requests.
  std::string first_error;      ///< Error text of the first rejected request or failed handler, if any.
  std::string ended_by;         ///< Reason for lost or unsent requests, if any.

  std::uint64_t reconnects = 0;         ///< Sessions that were resumed on a new connection.
  std::int64_t longest_silence_ns = 0;  ///< Longest time that a thread waited until any reply arrived.
  std::vector<LoadInterval> timeline;   ///< Consecutive intervals from the start of the run to the last reply.

  /// Returns true if every request received a reply or an error.
  [[nodiscard]] bool complete() const { return lost == 0 && unsent == 0 && ended_by.empty(); }
  [[nodiscard]] double rate() const {
    return elapsed_ns <= 0 ? 0 : static_cast<double>(latency_ns.count()) * 1e9 / static_cast<double>(elapsed_ns);
  }
};

/// Runs the load and blocks until it ends. A separate thread calls `progress` with the reply count about five times per
/// second. Fails if the options are invalid or a connection cannot be opened.
[[nodiscard]] Result<LoadResult> run_load(const LoadOptions& options, const WorkloadFactory& workload,
                                          const std::function<void(std::uint64_t replied)>& progress = {});

/// Like run_load(), but uses already open `connections`, so the host, port, connections and depth options are ignored.
/// If every request was answered, the connections can be used again.
[[nodiscard]] Result<LoadResult> run_load_on(const LoadAdapters& connections, LoadOptions options,
                                             const std::function<void(std::uint64_t replied)>& progress = {});

// Formats load generator results as text, JSON or CSV.

/// Formats throughput, latency percentiles in microseconds, and errors.
[[nodiscard]] std::string load_text(const LoadOptions& options, const LoadResult& result);

/// Formats the result as a JSON object with latencies in nanoseconds.
[[nodiscard]] std::string load_json(const LoadOptions& options, const LoadResult& result);

/// Formats the timeline as CSV with a header. An interval without replies has no latencies.
[[nodiscard]] std::string load_timeline_csv(const LoadResult& result);

}  // namespace lockstep
