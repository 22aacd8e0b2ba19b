"""Packages that queue and schedule work."""

from datetime import timedelta

from django.utils import timezone

from .registry import Job, output, run_tasks, trial

WORK = """
from trials.models import Item


def double(key):
    item = Item.objects.get(pk=key)
    item.price *= 2
    item.save()
    return item.name
"""


@trial(
    "django-tasks-db",
    files={"work.py": "from django_tasks import task\n" + WORK.replace("def ", "@task()\ndef ")},
    is_copied=True,
)
def tasks_db(shop):
    def fill():
        from work import double

        shop.stock()
        for name in ("apple", "zest"):
            double.enqueue(str(shop.item(name).pk))

    def ask():
        from django_tasks_db.models import DBTaskResult

        run_tasks()
        yield list(DBTaskResult.objects.order_by("enqueued_at").values_list("status", "return_value"))
        yield shop.item("apple").price

    return Job(ask, fill)


@trial("django-celery-results", "django_celery_results", files={"work.py": WORK}, is_copied=True)
def celery_results(shop):
    def celery():
        from celery import Celery

        app = Celery(broker="memory://", backend="django-db")
        app.conf.update(task_always_eager=True, task_store_eager_result=True)
        return app

    def fill():
        from work import double

        shop.stock()
        task = celery().task(double)
        for name in ("apple", "zest"):
            task.apply_async([str(shop.item(name).pk)], task_id=name)

    def ask():
        from django_celery_results.models import TaskResult

        app = celery()
        yield app.AsyncResult("apple").get(), app.AsyncResult("zest").state
        TaskResult.objects.filter(task_id="zest").update(date_done=timezone.now() - timedelta(days=2))
        app.backend.cleanup()
        yield [each.task_id for each in TaskResult.objects.all()]

    return Job(ask, fill)


@trial("django-celery-beat", "django_celery_beat", is_copied=True)
def celery_beat(shop):
    def fill():
        from django_celery_beat.models import CrontabSchedule, IntervalSchedule, PeriodicTask

        hourly = IntervalSchedule.objects.create(every=1, period="hours")
        for name, minutes in (("due", 90), ("recent", 5)):
            last = timezone.now() - timedelta(minutes=minutes)
            PeriodicTask.objects.create(name=name, task="work", interval=hourly, last_run_at=last)
        PeriodicTask.objects.create(name="cron", task="work", crontab=CrontabSchedule.objects.create(minute="*/5"))

    def ask():
        from celery import Celery
        from django_celery_beat.models import PeriodicTask
        from django_celery_beat.schedulers import DatabaseScheduler

        app = Celery(broker="memory://")
        app.conf.result_expires = None
        scheduler = DatabaseScheduler(app)
        yield sorted(scheduler.schedule), [scheduler.schedule[name].is_due().is_due for name in ("due", "recent")]
        scheduler.reserve(scheduler.schedule["due"])
        scheduler.sync()
        yield PeriodicTask.objects.get(name="due").total_run_count
        PeriodicTask.objects.get(name="recent").delete()
        yield sorted(scheduler.schedule)

    return Job(ask, fill)


@trial(
    "django-q2",
    "django_q",
    settings='Q_CLUSTER = {"orm": "default", "timeout": 30, "retry": 60}',
    files={"work.py": WORK},
    is_copied=True,
)
def q2(shop):
    def fill():
        from django_q.tasks import async_task

        shop.stock()
        async_task("work.double", shop.item("apple").pk, task_name="first")

    def ask():
        from multiprocessing import Value

        from django_q import brokers, monitor, queues, signing, tasks, worker

        broker = brokers.get_broker()
        ((receipt, packed),) = broker.dequeue()
        yield broker.queue_size(), broker.lock_size()
        waiting = queues.Queue()
        done = queues.Queue()
        waiting.put({**signing.SignedPackage.loads(packed), "ack_id": receipt})
        waiting.put("STOP")
        worker.worker(waiting, done, Value("f", -1))
        done.put("STOP")
        monitor.monitor(done, broker)
        yield tasks.result("first"), shop.item("apple").price, broker.lock_size()

    return Job(ask, fill)


def _huey_job(shop):
    def fill():
        from work import double

        shop.stock()
        for name, priority in (("apple", 1), ("Banana", 5)):
            double(shop.item(name).pk, priority=priority)

    def ask():
        import work  # noqa: F401 - it registers the task
        from huey.contrib.djhuey import HUEY

        while task := HUEY.dequeue():
            HUEY.execute(task)
            yield HUEY.result(task.id)
        yield shop.item("apple").price

    return Job(ask, fill)


HUEY_WORK = {"work.py": "from huey.contrib.djhuey import db_task\n" + WORK.replace("def ", "@db_task()\ndef ")}


@trial(
    "huey",
    "huey.contrib.djhuey",
    settings='HUEY = {"huey_class": "huey.SqliteHuey", "name": "shop", "filename": "huey.db", "immediate": False}',
    files=HUEY_WORK,
)
def huey(shop):
    return _huey_job(shop)


@trial(
    "huey-django-orm",
    "huey.contrib.djhuey huey_django_orm",
    settings='HUEY = {"huey_class": "huey_django_orm.storage.DjangoORMHuey", "name": "shop", "immediate": False}',
    files=HUEY_WORK,
    is_copied=True,
    apart=True,
    beside=("huey==2.5.5",),
)
def huey_django_orm(shop):
    return _huey_job(shop)


@trial(
    "django-post-office",
    "post_office",
    settings='POST_OFFICE = {"BACKENDS": {"default": "django.core.mail.backends.locmem.EmailBackend"}}',
    keeps_state=True,
)
def post_office(_shop):
    def fill():
        from django.core.files.base import ContentFile
        from post_office import mail

        bill = {"bill.txt": ContentFile(b"9.90")}
        mail.send("ann@example.com", "shop@example.com", subject="Bill", attachments=bill)
        mail.send("bob@example.com", "shop@example.com", subject="Later", scheduled_time="2999-01-01T00:00Z")

    def ask():
        from django.core import mail
        from post_office.models import Email

        output("send_queued_mail")
        yield [(each.subject, [file[1] for file in each.attachments]) for each in mail.outbox]
        yield list(Email.objects.order_by("subject").values_list("subject", "status"))

    return Job(ask, fill)


@trial("django-apscheduler", "django_apscheduler", keeps_state=True)
def apscheduler(_shop):
    def paused():
        from apscheduler.schedulers.background import BackgroundScheduler
        from django_apscheduler.jobstores import DjangoJobStore

        scheduler = BackgroundScheduler(jobstores={"default": DjangoJobStore()}, timezone="UTC")
        scheduler.start(paused=True)
        return scheduler

    def fill():
        scheduler = paused()
        for name, year in (("later", 2999), ("due", 2020)):
            scheduler.add_job("os:getpid", "date", run_date=f"{year}-01-01", id=name, misfire_grace_time=None)
        scheduler.shutdown()

    def ask():
        from threading import Event

        from apscheduler.events import EVENT_JOB_EXECUTED

        scheduler, has_run = paused(), Event()
        yield [each.id for each in scheduler.get_jobs()]
        scheduler.add_listener(lambda _event: has_run.set(), EVENT_JOB_EXECUTED)
        scheduler.resume()
        yield has_run.wait(60), [each.id for each in scheduler.get_jobs()]
        scheduler.shutdown()

    return Job(ask, fill)
