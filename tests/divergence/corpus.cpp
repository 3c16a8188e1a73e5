// SPDX-License-Identifier: Apache-2.0
#include "tests/divergence/corpus.hpp"
#include "examples/kv/redis/resp.hpp"

#include <lockstep/run.hpp>
#include <lockstep/test_kit.hpp>

#include <cstdio>
#include <cstdlib>
#include <string>

namespace corpus {
namespace {

/// Calls `use` with the message type named `cause`, such as "Clock", as its template argument.
template <class... Ms>
void with_message(lockstep::Accepts<Ms...>, std::string_view cause, const auto& use) {
  const std::string name = "corpus." + std::string(cause);
  ((name == Ms::GetFullyQualifiedName() ? use.template operator()<Ms>() : void()), ...);
}

/// Converts the Redis-protocol command `RUN cause key` into a message.
void translate(lockstep::resp::Command& command) {
  if (command.name() != "RUN" || !command.has_arguments(2)) return;
  const auto actor = lockstep::ref<Actor>(static_cast<std::uint64_t>(command.integer(1).value()));
  with_message(Actor::Accepts{}, command.argument(0), [&]<class M> { command.ask<M>(actor); });
}

void render(const lockstep::resp::Reply&, lockstep::resp::Writer& out) {
  out.simple("OK");
}

int run_in_test_kit(int argc, char** argv) {
  if (argc != 2) return 2;
  lockstep::TestKit<Actor> kit;
  kit.on_failure([](const std::string& text) {
    std::fprintf(stderr, "%s\n", text.c_str());
    std::_Exit(1);
  });
  for (int i = 0; i < 3; ++i)
    with_message(Actor::Accepts{}, argv[1], [&]<class M> { kit.send<M>(lockstep::ref<Actor>(1)); });
  return 0;
}

constexpr lockstep::resp::Application resp{.translate = translate, .render = render};
constexpr lockstep::ProgramCommand commands[] = {{"kit", "Run one cause in TestKit", run_in_test_kit}};

}  // namespace
}  // namespace corpus

int main(int argc, char** argv) {
  return lockstep::run<corpus::Actor>(argc, argv,
                                      {.resp = lockstep::resp::serve(corpus::resp), .commands = corpus::commands});
}
