// SPDX-License-Identifier: Apache-2.0
#pragma once

/// CallChecker is the part of checked mode that reports a handler which reads the clock, entropy, the environment or a
/// file, starts a thread or makes another system call. It ignores the calls of allocators, sanitizers and test
/// frameworks, and those in the actor type's exemptions. It does not change what the handler computes.
///
/// Run the handlers while a CallTraps object exists. Otherwise, only calls to a fixed list of library functions are
/// detected. Not thread-safe.

#include <nlohmann/json_fwd.hpp>
#include <optional>
#include <string>
#include <unordered_map>
#include <utility>
#include <vector>

#include "replay/checks/call_log.hpp"
#include "replay/checks/call_traps.hpp"
#include "replay/checks/chained_observer.hpp"
#include "runtime/crash/symbolizer.hpp"

namespace lockstep {

struct ForbiddenCall {
  std::string actor;                   ///< Such as `bank.Branch/3`.
  std::string message;                 ///< Empty for a save or a rebuild of a hosted object outside a handler.
  std::optional<std::uint64_t> seq;    ///< Journal record that caused the invocation. Empty for a query.
  std::string what;                    ///< Such as "read the clock (time); use cx.now()".
  std::vector<std::string> backtrace;  ///< Innermost frame first.
  std::string exemption = {};          ///< The declaration that would allow the call, if a library made it.

  /// Returns a summary line, followed by one line for each stack frame.
  [[nodiscard]] std::string text() const;
  /// Returns the frames, each after a newline.
  [[nodiscard]] std::string backtrace_text() const;
};

void to_json(nlohmann::json& out, const ForbiddenCall& call);

class CallChecker final : public ChainedObserver {
 public:
  explicit CallChecker(HostHandle host);

  [[nodiscard]] bool has_finding() const { return finding_.has_value(); }
  /// Returns the first forbidden call since the previous take_finding().
  [[nodiscard]] std::optional<ForbiddenCall> take_finding() { return std::exchange(finding_, std::nullopt); }

 private:
  /// Describes one address in a call stack. With inlining, an address can belong to several functions.
  struct Site {
    std::vector<std::string> lines;
    std::string object;
    /// The innermost function outside the C and C++ runtime libraries, with its qualified name.
    std::optional<SourceFrame> caller;
    bool is_exempt = false;      ///< Calls made from this frame, directly or indirectly, are allowed.
    bool is_host = false;        ///< The frame is the framework's call of the handler, so the backtrace ends here.
    bool enters_hosted = false;  ///< The frame calls a function of a hosted class, so the backtrace ends too.
  };

  void enter(const Actor& actor, const Handler& handler, const Delivery& delivery) override;
  void enter_hosted(const Address& actor) override;
  void leave() override;
  [[nodiscard]] const Site& site_at(std::uintptr_t address);
  [[nodiscard]] std::optional<ForbiddenCall> check(const LoggedCall& call);
  [[nodiscard]] bool is_allowed(const std::string& call, const Site& site) const;
  [[nodiscard]] ForbiddenCall describe(std::string what) const;

  CallLog log_;
  std::optional<Symbolizer> symbolizer_;  // Created for the first logged call.
  std::unordered_map<std::uintptr_t, Site> sites_;
  std::optional<ForbiddenCall> finding_;

  // The current invocation.
  const ActorType* type_ = nullptr;
  Address actor_;
  const Handler* handler_ = nullptr;  // Null outside a handler.
  std::uint64_t seq_ = 0;
};

}  // namespace lockstep
