# SPDX-License-Identifier: Apache-2.0
corpus_messages = custom_target(input: 'corpus.fbs', kwargs: compile_schema)
corpus_main = static_library('corpus_main', 'corpus.cpp', corpus_messages, dependencies: [redis_dep, tools_dep, actor_code_dep],
  override_options: 'optimization=0')
corpus = executable('corpus', 'causes.cpp', corpus_messages, link_whole: corpus_main, dependencies: [redis_dep, tools_dep, actor_code_dep],
  cpp_args: ['-DCORPUS_SECOND_BUILD=0'], override_options: 'optimization=0')
# With these options the compiler would emit fused multiply-add instructions, if lockstep did not set -ffp-contract=off.
corpus_second = executable('corpus_second', 'causes.cpp', corpus_messages, link_whole: corpus_main,
  dependencies: [redis_dep, tools_dep, actor_code_dep], override_options: 'optimization=2',
  cpp_args: ['-DCORPUS_SECOND_BUILD=1', cpp.get_supported_arguments('-march=native')])

test('corpus', python, args: [pytest, files('corpus_test.py')], env: pytest_env,
  depends: [corpus, corpus_second, bank, kv, matching_engine], suite: 'end_to_end_rest', timeout: 300)
