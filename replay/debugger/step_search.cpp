// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/step_search.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <unistd.h>

#include <set>
#include <utility>

#include "base/descriptor.hpp"
#include "replay/debugger/store_watch.hpp"

namespace lockstep {
namespace {

// Exit statuses of a probe.
constexpr int probe_ran_too_long = 2;
constexpr int probe_met_signal_mask = 3;

StepSearch* probing_search = nullptr;  // Set only in a probe.

}  // namespace

std::vector<Backtrace> StepSearch::run(std::size_t conditions, Evaluate evaluate) {
  if (!StoreWatch::is_supported || probing_search != nullptr) return {};
  Backtrace::prepare();
  evaluate_ = std::move(evaluate);
  probes_.clear();
  std::vector<Backtrace> stacks;
  {
    // A probe leaves this block before it starts to count, so that all probes number the instructions alike.
    const Probe& end = probe(UINT32_MAX);
    std::set<std::uint32_t> steps;
    for (std::size_t i = 0; i < conditions; ++i)
      if ((end.conditions.value_or(0) >> i & 1U) != 0) steps.insert(last_step_without(1U << i, end.step));
    for (const std::uint32_t step : steps)
      if (step != 0 && probing_search == nullptr) stacks.push_back(probes_.at(step).stack);
  }
  if (probing_search != nullptr) start_stepping();
  return stacks;
}

std::string StepSearch::failure_reason() const {
  if (probing_search != nullptr) return {};  // All probes must run the same instructions.
  if (!StoreWatch::is_supported) return "the search needs x86-64";
  const Probe& end = probes_.at(UINT32_MAX);
  if (end.exit_status == probe_ran_too_long)
    return fmt::format("the handler runs more than {} instructions", max_instructions);
  if (end.exit_status == probe_met_signal_mask) return "the handler changes the signal mask";
  if (!end.conditions) return "the search could not run the handler and save the object";
  return "no line of the application sets the value in this handler";
}

/// Returns 0 if the condition holds from the start.
std::uint32_t StepSearch::last_step_without(std::uint32_t condition, std::uint32_t end) {
  std::uint32_t begin = 0;
  while (end - begin > 1 && probing_search == nullptr) {
    const std::uint32_t middle = begin + (end - begin) / 2;
    std::uint32_t step = middle;
    for (std::uint32_t distance = 1; step < end && !probe(step).conditions; distance *= 4) step = middle + distance;
    if (step < end && (probe(step).conditions.value_or(0) & condition) == 0) {
      begin = step;
    } else {
      end = middle;
    }
  }
  return begin;
}

const StepSearch::Probe& StepSearch::probe(std::uint32_t step) {
  const auto [place, is_new] = probes_.try_emplace(step);
  Probe& result = place->second;
  int ends[2];
  if (!is_new || probing_search != nullptr || ::pipe2(ends, O_CLOEXEC) != 0) return result;
  const Descriptor input(ends[0]);
  const pid_t child = ::fork();
  if (child == 0) {
    probing_search = this;
    pipe_ = ends[1];
    goal_ = step;
    return result;
  }
  ::close(ends[1]);
  if (child < 0) return result;
  int status = 0;
  ::waitpid(child, &status, 0);
  if (::read(input.get(), &result, sizeof result) != ssize_t{sizeof result}) result = {};
  result.exit_status = WEXITSTATUS(status);
  return result;
}

void StepSearch::start_stepping() {
  ::close(STDOUT_FILENO);
  ::close(STDERR_FILENO);
  for (const int signal : {SIGSEGV, SIGBUS, SIGILL, SIGFPE, SIGABRT, SIGPROF})
    std::signal(signal, [](int) { ::_exit(1); });
  struct sigaction action = {};
  action.sa_sigaction = on_step;
  action.sa_flags = SA_SIGINFO;
  ::sigaction(SIGTRAP, &action, nullptr);
  ::raise(SIGTRAP);
}

void StepSearch::end_handler() {
  if (probing_search == nullptr) return;
  has_ended_ = 1;  // The next step reports.
  ::_exit(1);
}

void StepSearch::on_step(int, siginfo_t*, void* context) {
  StepSearch& self = *probing_search;
  if (++self.instructions_ > max_instructions) ::_exit(probe_ran_too_long);
  if (is_at_signal_mask_change(context)) ::_exit(probe_met_signal_mask);
  set_single_step(context, true);
  if (!is_in_executable(reinterpret_cast<std::uintptr_t>(instruction_of(context)))) return;
  self.steps_ += 1;
  if (self.steps_ == self.goal_ || self.has_ended_ != 0) self.report(*static_cast<ucontext_t*>(context));
}

void StepSearch::report(ucontext_t& registers) {
  const itimerval cpu_limit{.it_interval = {}, .it_value = {.tv_sec = 1, .tv_usec = 0}};
  ::setitimer(ITIMER_PROF, &cpu_limit, nullptr);
  Probe result{steps_};
  result.stack.capture();
  result.stack.retry_from_caller(registers);  // The last step before a shared library is in a linker stub.
  result.conditions = evaluate_();
  ::_exit(::write(pipe_, &result, sizeof result) < 0 ? 1 : 0);
}

}  // namespace lockstep
