"""Apache Spark on this machine's processors: loads a topic with its own source for Kafka, and reads files back.

usage: spark.py load BOOTSTRAP TOPIC URL    the topic as Parquet, compressed with zstd
       spark.py check URL                   whether files have every offset from each partition's first to its last once
       spark.py submit WORD...              what its `spark-submit` is told
       spark.py install                     fetches it, once"""

import os
import pathlib
import shutil
import subprocess
import sys
import tempfile

VERSION = os.environ.get("SPARK_VERSION", "4.1.4")
HOME = pathlib.Path(os.environ.get("SPARK_PLACE", pathlib.Path.home() / ".cache/apache-spark")) / VERSION
POM = pathlib.Path(__file__).parent.parent / "spark/pom.xml"
# What pyspark does not bring.
JARS = "spark-sql-kafka-0-10_2.13,spark-token-provider-kafka-0-10_2.13,kafka-clients,commons-pool2,iceberg-spark-runtime-4.1_2.13"


def install():
    if (HOME / "libs").exists():
        return
    HOME.mkdir(parents=True, exist_ok=True)
    subprocess.run([sys.executable, "-m", "venv", HOME / "env"], check=True)
    subprocess.run([HOME / "env/bin/pip", "install", "-q", f"pyspark=={VERSION}"], check=True, stdout=sys.stderr)
    part = HOME / f"libs.{os.getpid()}"
    subprocess.run(["mvn", "-q", "-B", "-f", POM, f"-Dspark={VERSION}", "dependency:copy-dependencies",
                    "-DincludeScope=runtime", f"-DincludeArtifactIds={JARS}", f"-DoutputDirectory={part}"],
                   check=True, stdout=sys.stderr)
    part.rename(HOME / "libs")


def settings(folder):
    return {
        "spark.master": "local[*]",
        "spark.driver.memory": "2g",
        "spark.jars": ",".join(map(str, sorted((HOME / "libs").glob("*.jar")))),
        "spark.ui.enabled": "false",
        "spark.driver.host": "127.0.0.1",
        "spark.driver.bindAddress": "127.0.0.1",
        "spark.local.dir": folder,
        "spark.sql.warehouse.dir": f"{folder}/warehouse",
        "spark.log.level": "ERROR",
        "spark.hadoop.dfs.replication": "1",
        # YARN's nodes are here as well, and need no copy of them.
        "spark.yarn.jars": f"local:{next(HOME.glob('env/lib/*/site-packages/pyspark/jars'))}/*",
    }


def session(folder):
    from pyspark.sql import SparkSession

    builder = SparkSession.builder
    for key, value in settings(folder).items():
        builder = builder.config(key, value)
    return builder.getOrCreate()


def load(spark, bootstrap, topic, url):
    source = spark.read.format("kafka").option("kafka.bootstrap.servers", bootstrap).option("subscribe", topic)
    source.load().write.option("compression", "zstd").parquet(url)


def check(spark, url):
    from pyspark.sql import functions as f

    counts = [f.count("*").alias("count"), f.countDistinct("offset").alias("offsets"), f.min("offset").alias("first"), f.max("offset").alias("last")]
    rows = spark.read.parquet(url).groupBy("partition").agg(*counts).collect()
    wrong = [row for row in rows if not row["count"] == row["offsets"] == row["last"] - row["first"] + 1]
    assert rows and not wrong, wrong or "no records"
    print(sum(row["count"] for row in rows), "records, each once")


def submit(folder, words):
    told = [word for setting in settings(folder).items() for word in ("--conf", "=".join(setting))]
    os.environ["PYSPARK_PYTHON"] = sys.executable
    subprocess.run([HOME / "env/bin/spark-submit", *told, *words], check=True)


def main(verb, *words):
    install()
    if pathlib.Path(sys.prefix) != HOME / "env":
        python = str(HOME / "env/bin/python")
        os.execv(python, [python, *sys.argv])
    if verb == "install":
        return
    # Newer ones are not for it.
    fit = [java for major in (17, 21) for java in pathlib.Path("/usr/lib/jvm").glob(f"java-{major}*") if (java / "bin/java").exists()]
    if fit and "JAVA_HOME" not in os.environ:
        os.environ["JAVA_HOME"] = str(fit[0])
    folder = tempfile.mkdtemp()
    try:
        if verb == "submit":
            return submit(folder, words)
        spark = session(folder)
        {"load": load, "check": check}[verb](spark, *words)
        # Whoever measures this counts the processes that were waited for: the work is the JVM's.
        gateway = spark.sparkContext._gateway
        spark.stop()
        gateway.shutdown()
        gateway.proc.stdin.close()
        gateway.proc.wait(60)
    finally:
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
