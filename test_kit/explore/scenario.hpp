// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A Scenario is the whole input of one run of `explore`: the limits, the requests, the batches, the delays and the
/// faults. Any sequence of steps is one that a cluster could produce, so steps can be removed or changed freely.

#include <cstdint>
#include <functional>
#include <nlohmann/json_fwd.hpp>
#include <optional>
#include <string>
#include <vector>

#include "lockstep/application.hpp"
#include "lockstep/detail/message_types.hpp"
#include "lockstep/limits.hpp"

namespace lockstep::explore {

struct Action {
  enum class Kind : std::uint8_t {
    request,    ///< Joins the open batch. A query ends that batch first, as do `advance` and `restart`.
    end_batch,  ///< Runs the open batch. Without one, runs an empty batch if a timer or a deferred message is due.
    advance,    ///< See TestKit::advance().
    skip_time,  ///< See TestKit::skip_time().
    fail_call,  ///< See TestKit::fail_next_call().
    deliver,    ///< Joins the open batch, like the next kind. The link `target` delivers its entries to itself.
    repeat_delivery,  ///< See TestRelay::repeat().
    restart,          ///< A new process continues from a snapshot.
    open_session,     ///< Ends the open batch, and has a batch of its own, like the next kind. See
                      ///< TestKit::open_session().
    end_session,      ///< Ends the session that is in use.
    save_objects,     ///< Ends the open batch. See TestKit::save_objects().
  };

  Kind kind = Kind::request;
  bool has_changed_state = false;  ///< Set for a request, in a run that generates requests.
  std::uint32_t message_type = 0;
  Address target = {};
  Principal principal = anonymous;
  std::int64_t duration_ns = 0;
  std::uint64_t seq = 0;  ///< Of a request that has been journaled.
};

struct Step : Action {
  std::string fields = {};   ///< The request, as JSON. For a delivery, what it did.
  std::string outcome = {};  ///< What the client got, such as "bank.Balance" or "trap exception". For other steps,
                             ///< the message of the first timer that fired.
  std::string reply = {};    ///< The fields of the reply, as JSON.
};

struct Scenario {
  Limits limits = {};
  std::uint64_t seed = 1;  ///< For Context::random().
  std::vector<Step> steps = {};

  /// Counts requests and queries.
  [[nodiscard]] std::size_t requests() const;
};

struct Failure {
  /// "invariant", "trap" (a null dereference or a failed assertion), "crash", "hang", "stuck_call", "failed_save",
  /// "lost_message" or "nondeterminism".
  std::string kind;
  std::string title;            ///< Equal for two failures that probably have the same cause.
  std::string text = {};        ///< The details.
  std::string invocation = {};  ///< The ID of the handler that failed, if it is known.
  std::uint64_t seq = 0;        ///< The request that caused that handler, or 0.
  TrapKind trap = TrapKind::none;
};

[[nodiscard]] fbs::TimeKind time_kind_of(const nlohmann::json& value);
/// Returns a JSON integer, the units of a decimal, or the nanoseconds of a time or a duration. Returns nullopt for any
/// other value.
[[nodiscard]] std::optional<Int128> number_in(const nlohmann::json& value);
/// Calls visit(name, value) for each scalar in a JSON value. `name` is that of the innermost member that contains it.
void for_each_scalar(nlohmann::json& value, const std::string& name,
                     const std::function<void(const std::string&, nlohmann::json&)>& visit);
/// Returns true if Step::outcome is a trap, a refusal, or a reply with a name such as "Rejected".
[[nodiscard]] bool is_unsuccessful(std::string_view outcome);
/// Returns true if two fields probably hold the same kind of thing, as "id" and "order_id" do.
[[nodiscard]] bool are_related(std::string_view a, std::string_view b);

/// Counts the requests that share a batch with an earlier request.
[[nodiscard]] std::size_t joined_requests(const Scenario& scenario);
/// Returns true if the work of a request may overlap with that of another request or a timer.
[[nodiscard]] bool is_concurrent(const Scenario& scenario);
/// Returns the settings that differ from the defaults, such as "max_rounds = 1".
[[nodiscard]] std::vector<std::string> changed_limits(const Limits& limits);
/// Describes a scenario that has run, in one line for each step.
[[nodiscard]] std::vector<std::string> describe(const Scenario& scenario, const Application& application);
/// Returns a C++ function that repeats the scenario with TestKit, and fails until the fault is fixed.
[[nodiscard]] std::string test_code(const Scenario& scenario, const Failure& failure, const Application& application,
                                    const std::string& function, const std::string& snapshot);

}  // namespace lockstep::explore
