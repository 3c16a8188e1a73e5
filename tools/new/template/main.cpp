#include <lockstep/run.hpp>

#include "counter.hpp"
using namespace project_name;

int main(int argc, char** argv) {
  // Generates the requests that the `bench` command sends.
  const auto load = [](std::uint64_t index, lockstep::LoadCommand& command) {
    command.ask<Add>(lockstep::ref<Counter>(index % 10), {.amount = 1});
  };
  return lockstep::run<Counter>(argc, argv, {.load = load, .release = 1});
}
